"""What applications do with each library, unchanged. The suite of `libraries`."""

import asyncio
import os
import re
import time
from pathlib import Path
from typing import Annotated, Any, TypedDict

import pytest
import redis
from langchain_core.embeddings import Embeddings
from langchain_core.outputs import Generation
from langchain_redis import RedisChatMessageHistory, RedisSemanticCache, RedisVectorStore
from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.aio import AsyncRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from redis_om import Field, JsonModel, Migrator
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.query.filter import Tag
from sentence_transformers import embed

URL = os.environ["REDIS_URL"]
GUIDE = Path(__file__).parents[3] / "docs" / "guides" / "SEMANTIC_CACHE.md"


class MiniLM(Embeddings):
    def embed_documents(self, texts):
        return [self.embed_query(text) for text in texts]

    def embed_query(self, text):
        return embed(text).tolist()


@pytest.fixture(autouse=True)
def empty():
    with redis.Redis.from_url(URL) as client:
        client.flushall()


def run_guide() -> dict[str, Any]:
    """Returns the names that the guide's code defines."""
    names: dict[str, Any] = {}
    exec("".join(re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.S)), names)
    return names


def test_the_guide_prints_what_it_says(capsys):
    run_guide()
    assert capsys.readouterr().out == "".join(re.findall(r"```text\n(.*?)```", GUIDE.read_text(), re.S))


def test_the_guide_refuses_tenants_that_would_overlap() -> None:
    guide = run_guide()
    for tenant in ("", "Shop", "bank,shop", " shop", "shop\n", "*", "1:answers"):
        with pytest.raises(ValueError, match="invalid tenant"):
            guide["answer"](tenant, "What is the capital of France?")
        with pytest.raises(ValueError, match="invalid tenant"):
            guide["add_tenant"](guide["admin"], tenant)
    for tenant in ("shop-1", "shop_", "-shop", "sho"):
        assert [guide["answer"](tenant, "What is the capital of France?") for _ in "12"] == ["Paris", "Paris (cached)"]


def test_the_server_keeps_the_guides_tenants_apart() -> None:
    guide = run_guide()
    prompt = "What is my balance?"
    own_name = guide["cache_name"]("1")
    other_name = guide["cache_name"]("10")
    other_key = guide["ten"].check(prompt)[0]["key"]
    password = guide["add_tenant"](guide["admin"], "1")
    with redis.Redis.from_url(URL, username="tenant-1", password=password) as client:
        assert client.ft(own_name).search("*").total == 0
        for command in (
            ("FT.SEARCH", other_name, "*"),
            ("FT.SEARCH", "answers", "*"),
            ("HSET", other_key, "response", "nothing"),
            ("EXPIRE", other_key, 0),
            ("FT.CREATE", guide["cache_name"]("2"), "PREFIX", 1, own_name, "SCHEMA", "response", "TEXT"),
            ("SCAN", 0),
        ):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*command)

    managed = SemanticCache(own_name, vectorizer=guide["vectorizer"], redis_client=guide["admin"])
    for remove in (managed.clear, managed.delete):
        key = guide["open_cache"]("1", password).store(prompt, "3 euros")
        assert guide["admin"].ttl(key) > 0
        remove()
        assert not guide["admin"].exists(key)
        assert [hit["response"] for hit in guide["ten"].check(prompt, num_results=5)] == ["250 euros"]


def test_bare_names_leak_and_the_upgrade_steps_remove_only_one_cache() -> None:
    one = SemanticCache("tenant1", redis_url=URL)
    key = SemanticCache("tenant10", redis_url=URL).store("What is my balance?", "250 euros")
    assert [hit["key"] for hit in one.check("What is my balance?")] == [key]
    one.store("What is my balance?", "3 euros")
    one.clear()
    with redis.Redis.from_url(URL, decode_responses=True) as client:
        client.execute_command("FT.DROPINDEX", "tenant1")
        assert client.keys() == [key]


def test_a_semantic_cache_filters_and_forgets():
    cache = SemanticCache("answers", redis_url=URL, filterable_fields=[{"name": "user", "type": "tag"}])
    cache.store("What is the capital of France?", "Paris", filters={"user": "a-1"})
    cache.store("What is the capital of France?", "Paris, again", filters={"user": "b-2"}, ttl=1)
    hits = cache.check("What's the capital of France?", filter_expression=Tag("user") == "a-1")
    assert [hit["response"] for hit in hits] == ["Paris"]
    assert cache.check("How do I bake bread?") == []
    time.sleep(1.1)
    assert [hit["response"] for hit in cache.check("What is the capital of France?", num_results=5)] == ["Paris"]


def test_a_router_finds_the_nearest_route():
    routes = [Route(name="greeting", references=["hello", "hi there"]), Route(name="farewell", references=["goodbye"])]
    SemanticRouter(name="routes", routes=routes, redis_url=URL)
    assert SemanticRouter.from_existing("routes", redis_url=URL)("hello there").name == "greeting"


def test_langchain_stores_caches_and_remembers():
    store = RedisVectorStore(MiniLM(), redis_url=URL, metadata_schema=[{"name": "kind", "type": "tag"}])
    store.add_texts(["a small dog", "a red car", "a young cat"], [{"kind": kind} for kind in ("pet", "car", "pet")])
    assert [hit.page_content for hit in store.similarity_search("puppy", k=1)] == ["a small dog"]
    assert [hit.page_content for hit in store.similarity_search("puppy", filter=Tag("kind") == "car")] == ["a red car"]

    cache = RedisSemanticCache(MiniLM(), redis_url=URL)
    cache.update("Who wrote Hamlet?", "model", [Generation(text="Shakespeare")])
    assert [generation.text for generation in cache.lookup("Who has written Hamlet?", "model")] == ["Shakespeare"]

    history = RedisChatMessageHistory("session-1", redis_url=URL)
    history.add_user_message("one")
    history.add_ai_message("two")
    assert [message.content for message in history.messages] == ["one", "two"]


class State(TypedDict):
    steps: Annotated[list, list.__add__]


def counting_graph(checkpointer):
    graph = StateGraph(State).add_node("count", lambda state: {"steps": [len(state["steps"])]})
    return graph.add_edge(START, "count").compile(checkpointer=checkpointer)


def test_langgraph_resumes_threads():
    thread = {"configurable": {"thread_id": "user-1"}}
    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        graph = counting_graph(saver)
        graph.invoke({"steps": []}, thread)
        graph.invoke({"steps": []}, {"configurable": {"thread_id": "user-2"}})
        assert graph.invoke({"steps": []}, thread) == {"steps": [0, 1]}
        assert len(list(graph.get_state_history(thread))) == 6

    async def resume():
        async with AsyncRedisSaver.from_conn_string(URL) as saver:
            state = await counting_graph(saver).ainvoke({"steps": []}, thread)
            await saver.adelete_thread("user-1")
            return state, [checkpoint async for checkpoint in saver.alist(thread)]

    assert asyncio.run(resume()) == ({"steps": [0, 1, 2]}, [])


def test_langgraph_searches_its_store():
    with RedisStore.from_conn_string(URL, index={"dims": 384, "embed": MiniLM(), "fields": ["text"]}) as store:
        store.setup()
        for key, text in (("food", "likes pizza"), ("job", "is a nurse")):
            store.put(("users", "1"), key, {"text": text})
        assert [item.key for item in store.search(("users", "1"), query="what do they eat?", limit=1)] == ["food"]
        assert store.list_namespaces() == [("users", "1")]


def test_redis_om_finds_models():
    class Member(JsonModel, index=True):
        email: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        bio: str = Field(index=True, full_text_search=True)

    Migrator().run()
    for age, bio in ((30, "runs daily"), (20, "enjoys running"), (40, "reads")):
        Member(email=f"{age}@example.com", age=age, bio=bio).save()
    assert [member.age for member in Member.find(Member.bio % "run").sort_by("age").all()] == [20, 30]
    assert [
        member.age
        for member in Member.find((Member.age > 35) | (Member.email == "20@example.com")).sort_by("age").all()
    ] == [20, 40]
