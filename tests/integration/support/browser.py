"""Headless Chromium, and a page wrapper that records console errors and network requests."""

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

SCREENSHOTS = Path(__file__).parents[3] / "build" / "screenshots"
DESKTOP = {"width": 1280, "height": 900}
PHONE = {"width": 360, "height": 740}
_PROGRAMS = ("chromium", "chromium-browser", "google-chrome")
_UNREACHABLE = "net::ERR_"  # Chromium's error messages contain `net::ERR_` when a server is unreachable.

expect.set_options(timeout=20_000)

# This script finds the visible texts whose contrast with their background is too low for WCAG 2 AA.
_CONTRAST = """() => {
  const canvas = document.createElement("canvas").getContext("2d", {willReadFrequently: true});
  const rgba = color => {
    canvas.clearRect(0, 0, 1, 1);
    canvas.fillStyle = color;
    canvas.fillRect(0, 0, 1, 1);
    return [...canvas.getImageData(0, 0, 1, 1).data];
  };
  const linear = c => (c /= 255) <= .03928 ? c / 12.92 : ((c + .055) / 1.055) ** 2.4;
  const luminance = ([r, g, b]) => .2126 * linear(r) + .7152 * linear(g) + .0722 * linear(b);
  const mixed = (over, under, alpha) => over.map((c, i) => c * alpha + under[i] * (1 - alpha));
  const paper = e => {
    for (; e; e = e.parentElement) {
      const color = rgba(getComputedStyle(e).backgroundColor);
      if (color[3] === 255) return color;
    }
    return [255, 255, 255, 255];
  };
  const opacity = e => e ? getComputedStyle(e).opacity * opacity(e.parentElement) : 1;
  const ground = rgba(getComputedStyle(document.body).backgroundColor);
  const poor = [], walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  let seen = 0;
  while (walker.nextNode()) {
    const text = walker.currentNode.textContent.trim(), e = walker.currentNode.parentElement;
    if (!text || ["SCRIPT", "STYLE"].includes(e.tagName) || !e.checkVisibility({visibilityProperty: true})) continue;
    seen++;
    const style = getComputedStyle(e), alpha = opacity(e);
    const [a, b] = [rgba(style.color), paper(e)].map(color => luminance(mixed(color, ground, alpha)));
    const ratio = (Math.max(a, b) + .05) / (Math.min(a, b) + .05), size = parseFloat(style.fontSize);
    const isLarge = size >= 24 || (size >= 18.66 && style.fontWeight >= 700);
    if (ratio < (isLarge ? 3 : 4.5)) poor.push(`${ratio.toFixed(2)} ${style.color} ${e.tagName} ${text}`);
  }
  return {seen, poor};
}"""


def _runs(program: str) -> bool:
    """Return whether the program starts. Some systems install only a wrapper script that cannot run."""
    return subprocess.run([program, "--version"], capture_output=True, check=False, timeout=60).returncode == 0


@contextmanager
def chromium() -> Iterator[Browser]:
    """Yield a browser. If Chromium is missing, the test fails in CI and is skipped elsewhere."""
    program = next(filter(_runs, filter(None, map(shutil.which, _PROGRAMS))), None)
    if program is None:
        reason = "no Chromium here; as root on Debian .ci/chromium installs it"
        if os.environ.get("CI"):
            pytest.fail(reason)
        pytest.skip(reason)
    arguments = ["--no-sandbox"] if os.getuid() == 0 else []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=arguments)
        try:
            yield browser
        finally:
            browser.close()


class Visitor:
    """An open page, with the requests that it sent and the errors that it logged."""

    def __init__(self, page: Page, url: str) -> None:
        self.page = page
        self.url = url
        self.errors: list[str] = []
        self.requests: list[str] = []
        page.on("console", lambda message: self._on_console(message.type, message.text))
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("request", lambda request: self.requests.append(request.url))
        page.goto(url)

    def _on_console(self, kind: str, text: str) -> None:
        if kind in {"error", "warning"} and _UNREACHABLE not in text:
            self.errors.append(text)

    def is_live(self) -> None:
        expect(self.page.locator("#link")).to_have_text("Live")

    def figure(self, name: str) -> str:
        return self.page.locator(f"#{name}").inner_text()

    def shows_figure(self, name: str, text: str) -> None:
        expect(self.page.locator(f"#{name}")).to_have_text(text)

    def row(self, name: str) -> Any:
        return self.page.get_by_role("row").filter(has=self.page.get_by_role("rowheader", name=name, exact=True))

    def overflow(self) -> int:
        width: int = self.page.evaluate("document.documentElement.scrollWidth - window.innerWidth")
        return width

    def poor_contrast(self) -> Sequence[str]:
        result: dict[str, Any] = self.page.evaluate(_CONTRAST)
        assert result["seen"] > 50, "hardly any text was seen"
        poor: list[str] = result["poor"]
        return poor

    def screenshot(self, name: str) -> None:
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        self.page.screenshot(path=SCREENSHOTS / f"{name}.png")

    def assert_no_errors(self) -> None:
        assert self.errors == []
        foreign = [url for url in self.requests if not url.startswith((self.url, "data:"))]
        assert foreign == []


@contextmanager
def visit(browser: Browser, url: str, **options: Any) -> Iterator[Visitor]:
    """Open the page, and check on exit that it logged no error and contacted no other server."""
    context = browser.new_context(**{"viewport": DESKTOP, **options})
    try:
        visitor = Visitor(context.new_page(), url)
        yield visitor
        visitor.assert_no_errors()
    finally:
        context.close()
