"""Open every page of the built site in Chromium, and fail if a table or a code block is cut off.

The theme gives a wide element a scroll bar at its lower edge. Below a long table, a reader never sees that bar, and
takes the hidden columns for missing. Run `make docs` first.
"""

from __future__ import annotations

import html
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

SITE: Final = Path(__file__).resolve().parent.parent / "site"
#: The width of the window, in pixels. This is a small laptop's screen.
WIDTH: Final = 1280

#: The pages' own scripts do not run. They change no width, and would build the search index once for each page.
_FRAME: Final = (
    '<iframe sandbox="allow-same-origin" name="{name}" src="{url}" width="{width}" height="900"></iframe>'
)
#: When all frames have loaded, this replaces them with the findings as JSON. Chromium then prints the document.
_MEASURING_SCRIPT: Final = """<script>
window.onload = () => {
  const findings = [];
  for (const frame of document.querySelectorAll("iframe")) {
    const article = frame.contentDocument.querySelector("article");
    const edge = article.getBoundingClientRect().right;
    for (const element of article.querySelectorAll("table, pre > code")) {
      const hidden = Math.round(element.getBoundingClientRect().left + element.scrollWidth - edge);
      if (hidden > 1) {
        const start = element.textContent.trim().replace(/\\s+/g, " ").slice(0, 60);
        findings.push(`${frame.name}: ${hidden} pixels of the ${element.localName} "${start}" are hidden`);
      }
    }
  }
  document.body.innerHTML = "<output></output>";
  document.querySelector("output").textContent = JSON.stringify(findings);
};
</script>
"""
_CHROMIUM_FLAGS: Final = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND",
    "--allow-file-access-from-files",
    "--dump-dom",
)


def pages_of(site: Path) -> list[Path]:
    """Return the site's pages, without those that only redirect to another page."""
    return [page for page in sorted(site.rglob("*.html")) if page.parent.suffix != ".md"]


def find_hidden_content(chromium: str, site: Path) -> list[str]:
    """Return a description of each table and code block that is wider than its page."""
    frames = [
        _FRAME.format(name=page.relative_to(site), url=page.as_uri(), width=WIDTH) for page in pages_of(site)
    ]
    with tempfile.TemporaryDirectory() as folder:
        measuring_page = Path(folder, "measure.html")
        measuring_page.write_text(f"<!doctype html>{_MEASURING_SCRIPT}{''.join(frames)}", encoding="utf-8")
        command = [chromium, *_CHROMIUM_FLAGS, f"--user-data-dir={folder}/profile"]
        if os.geteuid() == 0:
            command.append("--no-sandbox")  # Chromium does not start as root with its sandbox.
        ran = subprocess.run(
            [*command, measuring_page.as_uri()], capture_output=True, text=True, timeout=600, check=False
        )
    output = re.search(r"<body><output>(.*)</output>", ran.stdout, re.DOTALL)
    if output is None:
        sys.exit(f"Chromium did not measure all pages:\n{ran.stderr}")
    findings: list[str] = json.loads(html.unescape(output[1]))
    return findings


def main() -> None:
    """Check the site in the folder `site`."""
    chromium = shutil.which("chromium")
    if chromium is None:
        sys.exit("chromium is not on the PATH. On Debian, install the package chromium.")
    if not (SITE / "index.html").is_file():
        sys.exit("The site is not built. Run: make docs")
    if findings := find_hidden_content(chromium, SITE):
        advice = (
            f"In a window of {WIDTH} pixels, these elements are cut off. Use fewer columns or shorter names."
        )
        sys.exit("\n".join([advice, *findings]))
    print(f"All tables and code blocks of {len(pages_of(SITE))} pages fit a window of {WIDTH} pixels.")


if __name__ == "__main__":
    main()
