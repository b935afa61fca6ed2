"""Chromium, driven by Playwright."""

import contextlib

import pytest
import tools
from playwright.sync_api import expect, sync_playwright

SECONDS = 60

expect.set_options(timeout=SECONDS * 1000)


@pytest.fixture(scope="module")
def browser():
    chromium = tools.program("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu", "--disable-quic"])


@pytest.fixture
def page(browser):
    """A page that fails the test on a script error, a dialog or a violation of the content security policy."""
    problems = []
    with contextlib.closing(browser.new_context()) as context:
        page = context.new_page()
        page.set_default_timeout(SECONDS * 1000)
        page.on("pageerror", lambda error: problems.append(error))
        page.on("dialog", lambda dialog: (problems.append(dialog.message), dialog.dismiss()))
        page.expose_function("reportViolation", lambda directive: problems.append(directive))
        page.add_init_script("addEventListener('securitypolicyviolation', e => reportViolation(e.violatedDirective))")
        yield page
    assert not problems
