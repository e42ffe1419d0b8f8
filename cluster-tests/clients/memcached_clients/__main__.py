"""Runs the same work with one of Debian's clients on memcached and on the Memcached port, and compares the results.

usage: python3 -m memcached_clients BINARY CLIENT

A client's program takes a port, a protocol, and optionally a user and a password. It prints lines of `case: result`.
"""

import os
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness import Server, call, free_port, wait

USER = "app"
PASSWORD = "secret"
# Each has an interpreter, a program, its protocols, and those of them in which it can log in.
CLIENTS = {
    "php-memcached": ("php", "memcached.php", ["text", "binary"], ["text", "binary"]),
    "php-memcache": ("php", "memcache.php", ["text", "binary"], ["text"]),
    "dalli": ("ruby", "dalli_client.rb", ["binary"], ["binary"]),
    # Only Debian's own Python sees Debian's modules.
    "pylibmc": ("/usr/bin/python3", "pylibmc_client.py", ["text", "binary"], ["text", "binary"]),
    "memcached-tool": ("bash", "tool.sh", ["text"], []),
}
# The intended differences, by client, protocol and case: our result, and the reason.
DIFFERENCES = {
    ("php-memcached", "text"): {"delayed flush": ("[false]", "a timer would be lost with its node")},
    ("memcached-tool", "text"): {
        "display": ("[]", "memcached's slab classes do not exist"),
        "sizes": ("[]", "there is no histogram of sizes that could be disabled"),
        "keys": ("[]", "lru_crawler is refused"),
        "dump": ("[]", "lru_crawler is refused"),
    },
}


def start_memcached(stack, root, protocol, login):
    port = free_port()
    # A dump can miss items that the maintainer moves, and is refused while it crawls.
    options = f"-l 127.0.0.1 -p {port} -U 0 -u nobody -o no_lru_maintainer".split()
    if login != "no" and protocol == "text":
        (root / "users").write_text(f"{USER}:{PASSWORD}\n")
        options += ["-Y", root / "users"]
    elif login != "no":
        (root / "memcached.conf").write_text(f"mech_list: plain\nsasldb_path: {root}/users\n")
        add_user = ["/usr/sbin/saslpasswd2", "-p", "-c", "-f", root / "users", "-u", socket.gethostname(), USER]
        subprocess.run(add_user, input=PASSWORD, text=True, check=True)
        options += ["-S"]
    # Started by root, memcached reads them as another user.
    for path in root, *root.iterdir():
        path.chmod(0o755)
    process = subprocess.Popen(["memcached", *options], env={**os.environ, "SASL_CONF_PATH": str(root)})
    stack.enter_context(process)
    stack.callback(process.kill)
    wait("memcached listens", lambda: socket.create_connection(("127.0.0.1", port)))
    return port


def start_nuthatch(stack, root, binary, login):
    port = free_port()
    # The last three are memcached's defaults.
    options = f"--memcached-port {port} --maxclients 1024 --maxmemory 64mb --maxmemory-policy allkeys-adaptive"
    server = Server(binary, root, free_port(), options.split())
    stack.callback(server.kill)
    if login != "no":
        call(server.port, "ACL", "SETUSER", USER, "on", f">{PASSWORD}", "~*", "+@all")
        # Without keys, a client whose optional login was ignored cannot do the work as the default user.
        call(server.port, "ACL", "SETUSER", "default", "resetkeys" if login == "optional" else ">other")
    return port


def run(client, server, port, protocol, login):
    """The result of each case. Exits unless the client works, since equal failures would agree."""
    interpreter, program, *_ = CLIENTS[client]
    credentials = [] if login == "no" else [USER, PASSWORD]
    command = [interpreter, Path(__file__).with_name(program), str(port), protocol, *credentials]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120)
    lines = done.stdout.splitlines()
    results = dict(line.split(": ", 1) for line in lines if ": " in line)
    if done.returncode != 0 or len(results) != len(lines) or "hello" not in results.get("get", ""):
        sys.exit(f"{done.stdout}{client}, {protocol}, {login} login: failed on {server}, status {done.returncode}")
    return results


def compare(binary, client, protocol, login):
    """Returns the number of unexpected results."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        theirs = run(client, "memcached", start_memcached(stack, root, protocol, login), protocol, login)
        ours = run(client, "Nuthatch", start_nuthatch(stack, root, binary, login), protocol, login)
    differences = DIFFERENCES.get((client, protocol), {})
    failures = 0
    for case in theirs | ours | differences:
        is_expected = ours.get(case) == theirs.get(case)
        expectation = "the same"
        if case in differences:
            result, reason = differences[case]
            is_expected = not is_expected and ours.get(case) == result
            expectation = f"{result} from Nuthatch alone ({reason})"
        if not is_expected:
            failures += 1
            print(f"{case}: expected {expectation}\n  memcached: {theirs.get(case)}\n  Nuthatch:  {ours.get(case)}")
    print(f"{client}, {protocol}, {login} login: {len(theirs)} cases, {failures} unexpected", flush=True)
    return failures


def main():
    if len(sys.argv) != 3 or sys.argv[2] not in CLIENTS:
        sys.exit(f"{__doc__}\nThe clients: {', '.join(CLIENTS)}")
    binary, client = sys.argv[1:]
    *_, protocols, login_protocols = CLIENTS[client]
    runs = [(protocol, "no") for protocol in protocols]
    # memcached has no optional login, so its required one is the reference for both.
    runs += [(protocol, "required") for protocol in login_protocols]
    # Where no login is needed, a text login is a write.
    runs += [(protocol, "optional") for protocol in login_protocols if protocol != "text"]
    failures = sum(compare(binary, client, protocol, login) for protocol, login in runs)
    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
