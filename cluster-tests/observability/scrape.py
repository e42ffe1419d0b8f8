#!/usr/bin/env python3
"""Has Prometheus scrape a local cluster, and checks the metrics, the alert rules and the dashboard against it.

usage: scrape.py BINARY      Needs prometheus, promtool and redis-cli.
"""

import itertools
import json
import re
import subprocess
import sys
import urllib.parse
from pathlib import Path

import dev

from harness import LONG_LEASE, free_port, free_ports, wait

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
binary, port = sys.argv[1], free_ports(dev.NODES)
address = f"127.0.0.1:{free_port()}"


def api(path, **parameters):
    return json.loads(dev.get(f"http://{address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]


def values(query):
    return [float(series["value"][1]) for series in api("query", query=query)["result"]]


def dashboard_queries():
    variables = {"$job": "nuthatch", "$instance": ".*", "$__rate_interval": "1m"}
    for panel in json.loads((DEPLOY / "grafana/dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            yield re.sub(r"\$\w+", lambda name: variables[name[0]], target["expr"])


def configuration(work):
    """The shipped one, with this cluster's ports and a short interval."""
    text = (DEPLOY / "prometheus/prometheus.yml").read_text().replace(" 5s", " 1s")
    text = re.sub(r":(800\d)", lambda found: f":{int(found[1]) - 8001 + port + dev.HTTP_OFFSET}", text)
    path = work / "prometheus.yml"
    path.write_text(text.replace("alerts.yml", str(DEPLOY / "prometheus/alerts.yml")))
    return path


def give_one_node_a_curve(cli):
    """Rules per database prevent a curve, and too few keys or misses withhold it."""
    setup = 'SET {a} 1\nCONFIG SET database-maxmemory "" maxmemory-policy allkeys-lru key-groups \'{a}"\\:*\'\n'
    subprocess.run(cli, input=setup, text=True, stdout=subprocess.DEVNULL, check=True)
    script = r"""for n = ARGV[1] + 1, ARGV[1] + 500 do
        redis.call('SET', '{a}"\\:' .. n, 1) redis.call('GET', '{a}' .. n)
    end"""
    batches = itertools.count(step=500)

    def has_curve():
        for _ in range(10):
            command = [*cli, "EVAL", script, "1", "{a}", str(next(batches))]
            subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
        return values("nuthatch_simulated_memory_bytes") and values("nuthatch_key_group_keys > 0")

    wait("a node has a curve and groups", has_curve, every=0.1)


subprocess.run(["promtool", "check", "config", DEPLOY / "prometheus/prometheus.yml"], check=True)
subprocess.run(["promtool", "test", "rules", DEPLOY / "prometheus/alerts_test.yml"], check=True)

# Most standby metrics exist only in a pair.
with dev.standby(binary) as console:
    metrics = dev.get(f"{console}metrics")
    subprocess.run(["promtool", "check", "metrics"], input=metrics, text=True, check=True)
    standby_metrics = set(re.findall(r"^nuthatch_standby_\w+", metrics, re.MULTILINE))

# With TLS, the append log and a database limit, so that their metrics exist.
options = ["--maxmemory", "1gb", "--database-maxmemory", "0", "900mb", *LONG_LEASE]
with dev.cluster(binary, port, *options, tls=True) as (work, _):
    tls = work / "dev/tls"
    cli = ["redis-cli", "-c", "-p", str(port), "--tls", "--cacert", tls / "ca.crt"]
    cli += ["--cert", tls / "tls.crt", "--key", tls / "tls.key"]
    commands = "".join(f"SET key:{n} 1 EX 1000\nGET key:{n}\n" for n in range(30))
    # An error code becomes a label.
    commands += r"""EVAL 'return redis.error_reply([[A"}\{ b]])' 0""" + "\n"
    subprocess.run(cli, input=commands, text=True, stdout=subprocess.DEVNULL, check=True)
    for node in range(dev.NODES):
        metrics = dev.get(f"http://127.0.0.1:{port + dev.HTTP_OFFSET + node}/metrics")
        subprocess.run(["promtool", "check", "metrics"], input=metrics, text=True, check=True)

    command = ["prometheus", f"--config.file={configuration(work)}", f"--web.listen-address={address}"]
    with dev.running([*command, f"--storage.tsdb.path={work / 'tsdb'}"], work / "prometheus.log"):
        scraped_twice = "count(count_over_time(redis_up[1m]) > 1)"
        wait("all nodes are scraped", lambda: values(scraped_twice) == [dev.NODES], every=0.5)
        wait("both copies of each key are counted", lambda: values("sum(redis_db_keys)") == [60], every=0.5)
        assert values('sum(redis_commands_total{cmd="set"})') == [30]
        assert values(r'redis_errors_total{err="A\"}\\{"}') == [1]
        assert values("sum(nuthatch_raft_is_leader)") == [1]
        give_one_node_a_curve(cli)

        rules = [rule for group in api("rules")["groups"] for rule in group["rules"]]
        queries, known = list(dashboard_queries()), set(api("label/__name__/values")) | standby_metrics
        used = set(re.findall(r"\b(?:redis|nuthatch)_\w+", " ".join(queries + [rule["query"] for rule in rules])))
        assert used and used <= known, f"unknown metrics: {used - known}"
        for query in queries:
            assert values(query), f"no data for {query}"
        for rule in rules:
            wait(f"{rule['name']} is quiet", lambda rule=rule: not values(rule["query"]), every=0.5)
        print(f"{len(queries)} dashboard queries have data; {len(rules)} rules are quiet; {len(used)} metrics exist")
