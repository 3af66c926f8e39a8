"""Takes the manual's pictures of the web UI, from three nodes with the shop: `make screenshots`.

With a directory as its argument, it writes every view there, at both sizes, light and dark.
"""

from __future__ import annotations

import logging
import random
import sys
from io import BytesIO
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal, NamedTuple
from urllib.parse import quote

from PIL import Image
from playwright.sync_api import Page

from tests.conventions.sources import ROOT
from tests.process.node_processes import NodeProcess
from tests.web_ui import shop
from tests.web_ui.browser import DESKTOP, PHONE, chromium

SIZES = {"desktop": DESKTOP, "phone": PHONE}
SCHEMES: tuple[Literal["light", "dark"], ...] = ("light", "dark")
CUSTOMERS = ("anna", "ben", "cleo", "dora", "emil", "finn")
QUERY = "select target_service_name, status, count(*)\nfrom sys_invocation\ngroup by 1, 2"


class View(NamedTuple):
    address: str
    shows: str
    """A text that appears when the view is complete."""
    button: str | None = None
    """To be pressed first."""


def stage(node: NodeProcess, page: Page) -> dict[str, View]:
    """Give the shop half a minute of customers, and a few payments that fail."""
    shop.register(node)
    shop.schedule(node, "heartbeat", "Greeter/greet", body="monitor", every="5s")
    chance = random.Random(1)
    for _ in range(200):
        delay, customer = f"?delay={chance.randrange(30_000)}ms", chance.choice(CUSTOMERS)
        item = {"name": chance.choice(("pear", "fig", "plum")), "amount": chance.randint(1, 5)}
        shop.send(node, f"Cart/{customer}/add{delay}", item)
        if chance.random() < 0.5:
            shop.send(node, f"{chance.choice(('Greeter/greet', 'Payment/charge'))}{delay}", "Ada")
    page.goto(f"{node.admin}/ui/#/invocations?status=unfinished")
    page.get_by_text("No invocation matches").wait_for()
    shop.send(node, "Cart/gus/checkout")
    stuck = [shop.failing_checkout(node, name, "no such column: iban") for name in CUSTOMERS[:3]]
    stage_limits(node)
    berlin = {"cron": "30 6 * * MON-FRI", "time_zone": "Europe/Berlin"}
    shop.schedule(node, "restock", "Cart/shelf/add", body=shop.PEAR, **berlin)
    shop.schedule(node, "subscription", "Payment/charge", body=CUSTOMERS[0], every="2s")
    return {
        "invocation": View(f"invocations/{stuck[-1]}", "failing"),
        "cancel": View(f"invocations/{stuck[0]}", "also reaches", "Cancel…"),
        "overview": View("", "for another attempt"),
        "invocations": View("invocations", "Retrying"),
        "succeeded": View(f"invocations/{shop.send(node, 'Cart/hal/add', shop.PEAR)}", "succeeded"),
        "flow": View("flow", "Names under wildcards"),
        "rule": View("flow?name=mail", "Burst", "Edit…"),
        "schedules": View("schedules", "no such column"),
        "schedule": View("schedules/heartbeat", "Succeeded"),
        "schedule-form": View("schedule-form?name=restock", "Your local time"),
        "services": View("services", "Deployments"),
        "service": View("services/Cart", "Call add"),
        "state": View("state?service=Cart&key=anna", "Review…", "Edit"),
        "sql": View(f"sql?query={quote(QUERY)}", "Download", "Run"),
        "cluster": View("cluster", "Nodeset"),
    }


def stage_limits(node: NodeProcess) -> None:
    """Rules, and calls that wait for them."""
    shop.limit(node, "mail", "Quota of the provider", rate={"count": 60, "per": "hour", "burst": 2})
    shop.limit(node, "reports", concurrency=10)
    shop.limit(node, "reports/*", "For each tenant", concurrency=2)
    for _ in range(9):
        shop.call(node, "restate/scope/mail/send/Greeter/greet", "Ada")
    for tenant, calls in {"acme": 7, "globex": 1}.items():
        for _ in range(calls):
            shop.call(node, "restate/scope/reports/send/Greeter/linger", limit_key=tenant)


def photograph(page: Page, name: str, directory: Path | None) -> None:
    """Without a directory, take only the pictures that the manual shows."""
    manual = (ROOT / "docs/operating/web-ui.md").read_text(encoding="utf-8")
    for size, scheme in product(SIZES, SCHEMES):
        file = (directory or ROOT / "docs/pictures") / f"{name}-{size}-{scheme}.webp"
        if directory or file.name in manual:
            page.set_viewport_size(SIZES[size])
            page.emulate_media(color_scheme=scheme)
            file.parent.mkdir(parents=True, exist_ok=True)
            is_whole = size == "desktop" and name in ("overview", "dead-node")
            picture = page.screenshot(full_page=is_whole)
            Image.open(BytesIO(picture)).save(file, lossless=True)


def main(directory: Path | None = None) -> None:
    with (
        TemporaryDirectory() as data,
        shop.cluster(Path(data), 3, partitions=12) as [node, _, last],
        chromium() as browser,
    ):
        page = browser.new_page(
            reduced_motion="reduce", locale="en-GB", timezone_id="UTC", device_scale_factor=2
        )
        page.set_default_timeout(2 * shop.WITHIN_S * 1000)

        def take(name: str, view: View) -> None:
            page.set_viewport_size(DESKTOP)
            page.goto(f"{node.admin}/ui/#/{view.address}")
            if view.button:
                page.get_by_role("button", name=view.button).first.click()
            page.get_by_text(view.shows).filter(visible=True).first.wait_for()
            page.mouse.move(0, 0)
            photograph(page, name, directory)

        take("first-steps", View("", "Cluster healthy"))
        for name, view in stage(node, page).items():
            take(name, view)
        last.kill()
        page.get_by_text("is down: calls continue").wait_for()
        take("dead-node", View("cluster", "Payment/charge"))


if __name__ == "__main__":
    logging.disable()  # The SDK would log each failure that the shop stages.
    main(*map(Path, sys.argv[1:]))
