"""Runs the libraries that need FT.*, and their own suites, against a standalone server or a cluster's proxy port.

`libraries` and `node` are our tests of the real libraries for Python and Node.js. `redis-py`, `redisvl` and `redis-om`
come from the source packages on PyPI. The others are only in git: clone langgraph-redis, langchain-redis and
valkey-search into the directory of --checkouts. expected.txt lists the tests that fail, each with its reason.
`node` needs its packages in NODE_PATH, as .ci/npm provides them.
"""

import argparse
import fnmatch
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from applications import CACHE
from harness import LONG_LEASE, PROXY_OFFSET, Node, Server, call, form, free_ports, start_single

HERE = Path(__file__).parent
PACKAGES = [
    *("redis==8.2.1", "redisvl==0.30.0", "redis-om==1.2.0", "langchain-redis==0.2.6"),
    *("langgraph==1.3.6", "langgraph-checkpoint-redis==0.5.2"),
    *("huggingface_hub==1.32.0", "onnxruntime==1.32.0", "tokenizers==1.0.1"),
    *("email-validator", "nltk", "pytest==9.2.0", "pytest-asyncio==1.5.0", "pytest-timeout"),
]
# Only the suites from git import these.
MORE_PACKAGES = ["langchain", "langchain-openai", "langmem", "pytest-mock", "python-dotenv", "valkey"]
MODEL = "Xenova/all-MiniLM-L6-v2"
TOOLS = CACHE / "search"
PYTHON = TOOLS / "bin" / "python"
# A busy machine must not time a query out.
LONG_QUERIES = ("--search-timeout", "60000")

REDISVL_TESTS = """aggregation async_search_index bulk_operations embedcache field_modifier_ordering_integration flow
    flow_async key_separator_handling llmcache message_history multi_field_sorting_integration multi_prefix query
    role_filter_get_recent search_index search_results semantic_router skip_decode_fields_integration
    stopwords_integration text_query_weights_integration unf_noindex_integration withsuffixtrie_integration"""
# For each suite: its source package or checkout, and the tests in it.
SUITES = {
    "redis-py": ("redis==8.2.1", ["tests/test_search.py"]),
    "redisvl": ("redisvl==0.30.0", [f"tests/integration/test_{name}.py" for name in REDISVL_TESTS.split()]),
    "redis-om": ("redis-om==1.2.0", ["tests_sync"]),
    "langgraph": ("langgraph-redis", ["tests"]),
    "langchain": ("langchain-redis/libs/redis", ["tests/integration_tests"]),
}
# From the suites' lock files. Some of their tests fail in the newer libraries, whatever the server is.
LOCKED = {
    "langgraph": [
        *("langchain==1.3.13", "langchain-core==1.4.9", "langchain-openai==1.3.5"),
        *("redis==6.4.0", "redisvl==0.15.0"),
        *("langgraph==1.2.9", "langgraph-checkpoint==4.1.1", "langgraph-prebuilt==1.1.0"),
    ],
    "langchain": ["redis==6.4.0"],
}


def pip(*arguments):
    subprocess.run([PYTHON, "-m", "pip", "-q", "--disable-pip-version-check", *arguments], check=True)


def install():
    if not (TOOLS / "bin" / "pip").exists():
        subprocess.run([sys.executable, "-m", "venv", TOOLS], check=True)
    pip("install", "--no-compile", *PACKAGES)
    if (TOOLS / "model" / "complete").exists():
        return
    files = ["onnx/model.onnx", "tokenizer.json"]
    download = f"import huggingface_hub as hub\nfor f in {files}: hub.hf_hub_download('{MODEL}', f, local_dir='model')"
    subprocess.run([PYTHON, "-c", download], cwd=TOOLS, check=True)
    (TOOLS / "model" / "complete").touch()


def source_package(requirement):
    """The unpacked source package. Its own copy of the library is removed, so that the installed one is tested."""
    folder = TOOLS / "suites" / requirement.replace("-", "_").replace("==", "-")
    if not folder.exists():
        name = requirement.split("==")[0]
        pip("download", "--no-binary", name, "--no-deps", "--dest", folder.parent, requirement)
        with tarfile.open(f"{folder}.tar.gz") as archive:
            archive.extractall(folder.parent, filter="data")
        for library in ("redis", "redisvl", "redis_om", "aredis_om"):
            shutil.rmtree(folder / library, ignore_errors=True)
        if name == "redis-om":
            # Its synchronous tests import from the asynchronous ones, which the package leaves out.
            (folder / "tests").symlink_to("tests_sync")
    return folder


def start(binary, layout, root):
    """Returns the port to test."""
    base = free_ports(PROXY_OFFSET + 3)
    if layout == "standalone":
        return Server(binary, root, base, ["--save", "", *LONG_QUERIES]).port
    if layout == "single":
        nodes = start_single(binary, root, base, [*LONG_LEASE, *LONG_QUERIES])
    else:
        options = [*LONG_LEASE, *LONG_QUERIES, "--proxy-split-transactions", "yes", "--proxy-port"]
        nodes = [Node(binary, root, port, [*options, str(port + PROXY_OFFSET)]) for port in range(base, base + 3)]
        form(nodes, 3)
    return nodes[-1].port + PROXY_OFFSET


def expected_failures(suite: str) -> dict[str, list[str]]:
    """For each pattern of tests, the texts of which a failure must contain one, if there are any."""
    lines = (HERE / "expected.txt").read_text().splitlines()
    entries = (line.split(" | ") for line in lines if line.startswith(f"{suite} "))
    return {pattern: texts for pattern, *texts in entries}


def run_node(url: str) -> bool:
    """Returns whether every test passed."""
    env = os.environ | {"REDIS_URL": url}
    command = ["node", "--test-reporter=spec", HERE / "node_libraries.js"]
    return subprocess.run(command, env=env, timeout=300).returncode == 0


def run_pytest(name, folder, tests, env, root):
    """Returns whether the tests failed only as listed."""
    report = Path(root, f"{name}.xml")
    options = ["-q", "-o", "addopts=", "-o", "log_cli=false", "-p", "no:cacheprovider"]
    options += ["-o", "asyncio_mode=auto", "-o", "asyncio_default_fixture_loop_scope=function"]
    options += ["--timeout=120", "--continue-on-collection-errors", f"--junitxml={report}", "--tb=native"]
    subprocess.run([PYTHON, "-m", "pytest", *options, *tests], cwd=folder, env=env, stdout=subprocess.DEVNULL)
    counts, unexpected = dict.fromkeys(("passed", "skipped", "listed"), 0), 0
    expected = expected_failures(name)
    # A failure that is listed with its text must occur, so a suite cannot pass by skipping its tests.
    missing = set() if "-k" in tests else {pattern for pattern, texts in expected.items() if texts}
    for case in ElementTree.parse(report).iter("testcase"):
        test = f"{name} {case.get('classname')}::{case.get('name')}"
        problem = next((child for child in case if child.tag in ("failure", "error")), None)
        pattern = next((pattern for pattern in expected if fnmatch.fnmatchcase(test, pattern)), None)
        if problem is None:
            counts["passed" if case.find("skipped") is None else "skipped"] += 1
        elif pattern and any(text in (problem.text or "") for text in expected[pattern] or [""]):
            counts["listed"] += 1
            missing.discard(pattern)
        else:
            unexpected += 1
            print(f"FAILED {test}\n{(problem.text or '')[-1500:]}\n")
    for pattern in sorted(missing):
        print(f"DID NOT FAIL AS LISTED {pattern}")
    print(f"{name}: {counts}, {unexpected} unexpected")
    return counts["passed"] > 0 and unexpected == 0 and not missing


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("suites", nargs="+", choices=["libraries", "node", "recorded", *SUITES])
    parser.add_argument("--layout", choices=["standalone", "single", "sharded"], default="standalone")
    parser.add_argument("--checkouts", type=Path)
    parser.add_argument("-k", help="selects tests, as in pytest")
    arguments = parser.parse_args()
    if {"langgraph", "langchain", "recorded"} & set(arguments.suites) and not arguments.checkouts:
        parser.error("this suite needs --checkouts")
    if arguments.suites != ["node"]:
        install()
    if arguments.checkouts:
        pip("install", *MORE_PACKAGES)
    is_passed = True
    with tempfile.TemporaryDirectory(prefix="nuthatch-search-") as root:
        port = start(os.path.abspath(arguments.binary), arguments.layout, root)
        url = f"redis://127.0.0.1:{port}"
        env = os.environ | {
            "PYTHONPATH": str(HERE / "stubs"),
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONPYCACHEPREFIX": str(TOOLS / "bytecode"),
            "PATH": f"{PYTHON.parent}:{os.environ['PATH']}",
            "SEARCH_PORT": str(port),
            "SEARCH_MODEL": str(TOOLS / "model"),
            "NLTK_DATA": str(HERE / "stubs" / "nltk_data"),
            "REDIS_OM_URL": f"{url}?decode_responses=True",
        }
        for name in arguments.suites:
            call(port, "FLUSHALL")
            if name == "node":
                is_passed &= run_node(url)
                continue
            if name == "recorded":
                answers = arguments.checkouts / "valkey-search" / "integration" / "compatibility"
                is_passed &= subprocess.run([PYTHON, HERE / "recorded.py", answers], env=env).returncode == 0
                continue
            source, tests = SUITES.get(name, ("", ["test_libraries.py"]))
            folder = HERE if not source else source_package(source) if "==" in source else arguments.checkouts / source
            selection = ["-k", arguments.k] if arguments.k else []
            if name == "redis-py":
                tests = [*tests, f"--redis-url={url}/0", f"--redis-mod-url={url}"]
            if name in LOCKED:
                pip("install", "--no-deps", "--target", Path(root, name), *LOCKED[name])
            env["PYTHONPATH"] = f"{HERE / 'stubs'}:{Path(root, name)}"
            # LangGraph's suite tests the error for a missing URL.
            env["REDIS_URL"] = "" if name == "langgraph" else url
            is_passed &= run_pytest(name, folder, [*tests, *selection], env, root)
    sys.exit(not is_passed)


main()
