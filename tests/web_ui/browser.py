"""The machine's Chromium, driven by Playwright."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, ViewportSize, sync_playwright

PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser")
"""The first has the same engine without the browser's own windows, and needs half the CPU time."""
PROGRAM = next(filter(None, map(shutil.which, PROGRAMS)), None)
DESKTOP = ViewportSize(width=1280, height=800)
PHONE = ViewportSize(width=390, height=844)
DISABLED_FEATURES = (
    # Each window would render the popups of its address bar, for a second of CPU time.
    "WebUIOmniboxAimPopup",
    "WebUIOmniboxFullPopup",
    "WebUIOmniboxPopup",
    # This list replaces Playwright's. These of its entries keep a page predictable,
    "AvoidUnnecessaryBeforeUnloadCheckSync",
    "DestroyProfileOnBrowserClose",
    "HttpsFirstBalancedModeAutoEnable",
    "HttpsUpgrades",
    "PaintHolding",
    # and these keep the browser from sending requests of its own.
    "AimEnabled",
    "LensOverlay",
    "MediaRouter",
    "NetworkTimeServiceQuerying",
    "OptimizationHints",
    "PreconnectToSearch",
)


@contextmanager
def chromium() -> Iterator[Browser]:
    """A browser that resolves only names below `localhost`, so it reaches only this machine."""
    assert PROGRAM is not None, "there is no chromium on PATH: install it"
    rules = "--host-resolver-rules=MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    features = f"--disable-features={','.join(DISABLED_FEATURES)}"
    flags = [rules, features, "--disable-gpu"]  # An emulated GPU is slower than none.
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=PROGRAM, args=flags) as browser,
    ):
        yield browser
