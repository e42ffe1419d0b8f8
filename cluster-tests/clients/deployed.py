"""What plain and Sentinel clients expect of a cluster from the chart or a compose file."""

import subprocess

from harness import TIMEOUT, wait


def check_clients(hosts, proxy_port, sentinel_port, environment, flags=(), prefix=()):
    """Every host forwards. With a Sentinel port, every host also names a primary that acts as a standalone server."""

    def cli(host, port, words):
        command = [*prefix, "redis-cli", *flags, "-h", host, "-p", str(port), *words.split()]
        return subprocess.check_output(command, env=environment, text=True, timeout=TIMEOUT).split()

    def expect(host, port, words, reply):
        wait(f"{host}:{port} answers {words} with {reply}", lambda: cli(host, port, words) == reply, every=0.5)

    first, *_ = hosts
    for host in hosts:
        if sentinel_port:
            primary = cli(host, sentinel_port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
            assert primary[0] in hosts, primary
            expect(*primary, f"-n 1 MSET a {host} b {host}", ["OK"])
            expect(host, proxy_port, "-n 1 MGET a b", [host, host])
        for pair in f"a {host}", "b 2", "c 3":
            expect(host, proxy_port, f"SET {pair}", ["OK"])
        expect(first, proxy_port, "MGET a b c", [host, "2", "3"])
