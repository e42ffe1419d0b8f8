#!/usr/bin/env python3
"""Watches a local cluster in headless Chromium: a migration, a failover, and keys and names that contain HTML.

usage: console.py BINARY [DIRECTORY]      Needs playwright and chromium. Screenshots go to DIRECTORY.
"""

import itertools
import os
import re
import shutil
import signal
import sys
import threading
import time

import dev
from playwright.sync_api import expect, sync_playwright

from harness import TIMEOUT, Connection, call, free_ports, info, slot_of, wait
from isolation import isolate

# Chromium fails its requests when any network interface changes, as those of containers do.
isolate()
binary, port = sys.argv[1], free_ports(dev.NODES)
screenshots = sys.argv[2] if len(sys.argv) > 2 else None
PASSWORD = "sesame"
KEY = "<img src=x onerror=alert(1)>"
CLIENT = "<b>client</b>"
FLAGS = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]


def screenshot(page, name):
    if screenshots:
        os.makedirs(screenshots, exist_ok=True)
        page.screenshot(path=f"{screenshots}/{name}.png", full_page=True)


def ranges():
    """The first and last slot of each range, and the port and id of its primary."""
    return [(first, last, primary[1], primary[2]) for first, last, primary, *_ in call(port, "CLUSTER", "SLOTS")]


def owner(slot):
    return next(primary for first, last, primary, _ in ranges() if first <= slot <= last)


def users_text_stays_text(page):
    client, done = Connection(owner(slot_of(KEY))), threading.Event()
    client.pipeline([("CLIENT", "SETNAME", CLIENT), ("CONFIG", "SET", "slowlog-log-slower-than", 0)])
    client.pipeline([("CONFIG", "SET", "database-maxmemory-policy", "0 volatile-ttl")])
    client.pipeline([("SET", KEY, "x" * 10_000), ("CONFIG", "SET", "slowlog-log-slower-than", -1)])

    def read():
        while not done.wait(0.02):
            client.pipeline([("GET", KEY)] * 10)

    reader = threading.Thread(target=read)
    reader.start()
    try:
        for panel in "#hot-keys", "#big-keys", "#slow-log":
            expect(page.locator(panel)).to_contain_text(KEY)
        expect(page.locator("#slow-log")).to_contain_text(CLIENT)
        expect(page.locator("main img, main b")).to_have_count(0)
        expect(page.locator("#shards")).to_contain_text(re.compile(r"proxy \d+\s*Sentinel \d+"))
        expect(page.locator("#databases")).to_contain_text(re.compile(r"volatile-ttl.*100%"))
        expect(page.locator("#hit-ratio p")).to_contain_text("100%")
        expect(page.locator("#slot-detail")).to_contain_text(f"Busiest: slots {slot_of(KEY) // 16 * 16}")
        screenshot(page, "keys")
    finally:
        done.set()
        reader.join()


def the_curve_and_the_patterns_are_shown(page):
    expect(page.locator("#curve")).to_contain_text("There is no curve")
    primaries = {primary for _, _, primary, _ in ranges()}
    for primary in primaries:
        limit = ["maxmemory", "1gb", "maxmemory-policy", "allkeys-lru"]
        call(primary, "CONFIG", "SET", "database-maxmemory-policy", "", *limit)
    expect(page.locator("#curve")).to_contain_text("too little traffic")
    client = Connection(owner(slot_of("a")))
    numbers = itertools.count()

    def has_curve():
        for _ in range(20):
            keys = [f"{{a}}<b>x</b>:{next(numbers)}" for _ in range(500)]
            client.pipeline([("GET", key) for key in keys] + [("SET", key, 1) for key in keys])
        return page.locator("#curve canvas").is_visible()

    wait("the curve is drawn", has_curve, every=0.1)
    sizes = re.compile(r"^768 MiB: .*\*, 1.5 GiB: .* 3 GiB: ")
    expect(page.locator("#curve canvas")).to_have_attribute("aria-label", sizes)
    expect(page.locator("#patterns tr", has_text="{a}<b>x</b>:*")).to_contain_text("100%100%0%100%0%0%0%")
    expect(page.locator("main b")).to_have_count(0)
    screenshot(page, "insight")


def a_migration_is_shown(page):
    first, source = next((first, primary) for first, last, primary, _ in ranges() if last - first >= 15)
    target = next(node for _, _, primary, node in ranges() if primary != source)
    keys = [key for key in map(str, range(1_000_000)) if first <= slot_of(key) < first + 16][:400]
    Connection(source).pipeline([("SET", key, "x" * 20_000) for key in keys])
    call(source, "CONFIG", "SET", "cluster-migration-max-rate", 200_000)
    call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, first + 15, "NODE", target)
    expect(page.locator("#migrations")).to_contain_text(re.compile(r"moving · [1-9]\d?%.*0 of 16 slots"))
    screenshot(page, "migration")
    call(source, "CONFIG", "SET", "cluster-migration-max-rate", 0)
    expect(page.locator("#migrations")).to_contain_text(re.compile(r"done.*16 slots"))


def a_failover_is_shown(page):
    victim = next(primary for _, _, primary, _ in ranges() if primary != port)
    wait("three nodes vote", lambda: re.search(r"voters:[35]", call(port, "CLUSTER", "INFO")))
    pid = int(info(victim)["process_id"])
    # Stopped rather than killed, because `dev` would restart it before the page must have shown it as down.
    os.kill(pid, signal.SIGSTOP)
    try:
        expect(page.locator("#failovers")).to_contain_text(re.compile(rf":{victim} → .*primary lost"))
        expect(page.locator("#health")).to_have_text("No report from 1 node")
        screenshot(page, "failover")
    finally:
        os.kill(pid, signal.SIGKILL)
    expect(page.locator("#health")).to_have_text("Healthy")
    expect(page.locator("#shards tr", has_text=f":{victim}")).to_contain_text("replica")


def a_restricted_user_sees_no_keys(browser, console):
    call(port, "ACL", "SETUSER", "viewer", "on", f">{PASSWORD}", "+info", "+scan", "+memory|insight", "%R~public:*")
    call(port, "ACL", "SETUSER", "default", f">{PASSWORD}")
    login = {"username": "viewer", "password": PASSWORD}
    page = browser.new_page(http_credentials=login, viewport={"width": 420, "height": 900}, color_scheme="light")
    page.goto(console)
    expect(page.locator("#slow-log")).to_contain_text("lacks the permission +slowlog|get")
    expect(page.locator("#big-keys")).to_contain_text("No keys.")
    expect(page.locator("#patterns")).to_contain_text("need read access to all keys")
    screenshot(page, "restricted")


expect.set_options(timeout=TIMEOUT * 1000)
# One check waits for a failover, so the lease cannot be the longest.
options = ["--appendonly", "no", "--cluster-failover-timeout", "5000"]
with dev.cluster(binary, port, *options) as (_, console), sync_playwright() as playwright:
    chromium = shutil.which("chromium") or sys.exit("chromium is not on the PATH")
    browser = playwright.chromium.launch(executable_path=chromium, args=FLAGS)
    page = browser.new_page(viewport={"width": 1440, "height": 900}, color_scheme="dark")
    problems = []
    page.on("pageerror", lambda error: problems.append(error))
    page.on("console", lambda message: message.type == "error" and problems.append(message.text))
    page.on("request", lambda request: request.url.startswith(console) or problems.append(request.url))
    page.goto(console)
    expect(page.locator("#summary")).to_contain_text("3 shards · 6 nodes")
    for check in users_text_stays_text, a_migration_is_shown, a_failover_is_shown, the_curve_and_the_patterns_are_shown:
        began = time.monotonic()
        check(page)
        assert not problems, problems
        print(f"{check.__name__}: passed in {time.monotonic() - began:.0f} s")
    a_restricted_user_sees_no_keys(browser, console)
    with dev.standby(binary) as standby:
        page = browser.new_page()
        page.goto(standby)
        expect(page.locator("#summary")).to_contain_text(re.compile(r"Standby, lag \d+\.\d\d s"))
