"""Chromium, driven by Playwright."""

import pytest
import tools
from playwright.sync_api import sync_playwright

SECONDS = 60


@pytest.fixture(scope="module")
def browser():
    chromium = tools.program("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu", "--disable-quic"])
