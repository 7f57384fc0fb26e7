"""Copy the documents and the site's configuration to a new directory: prepare.py DIR.

The pages link to source files with relative paths, which work in a clone. The site has only docs/, so the copies link
to the repository instead. This script fails if such a file is missing, or if the navigation omits a page. The site
generator checks the links between pages.
"""

import re
import shutil
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
DOCS = ROOT / "docs"
LINK_PATH = re.compile(r"(?<=\]\()[^:)#\s]+(?=[#)])")


def rewrite_links(page, repository):
    def rewrite(link):
        target = (page.parent / link[0]).resolve()
        if not target.exists():
            sys.exit(f"{page}: broken link to {link[0]}")
        if target.is_file() and target.is_relative_to(DOCS):
            return link[0]
        return f"{repository}/blob/main/{target.relative_to(ROOT)}"

    return LINK_PATH.sub(rewrite, page.read_text())


def main(output):
    config = (HERE / "mkdocs.yml").read_text()
    for note in sorted(DOCS.glob("design/*.md")):
        config += f"      - design/{note.name}\n"
    repository = re.search(r"repo_url: (.*)", config)[1]
    shutil.copytree(DOCS, output / "docs")
    (output / "mkdocs.yml").write_text(config)
    for page in DOCS.rglob("*.md"):
        name = page.relative_to(DOCS)
        if f" {name}\n" not in config:
            sys.exit(f"{page}: add this page to nav in {HERE}/mkdocs.yml")
        (output / "docs" / name).write_text(rewrite_links(page, repository))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
