"""Renew the generated parts of docs/reference, and print each page's size."""

import click

from tests.harness.reference import PAGES, renewed, written

for page in PAGES:
    text = renewed(page)
    outcome = "current" if text == page.read_text() else "renewed"
    page.write_text(text)
    written_words, words = len(written(text).split()), len(text.split())
    click.echo(f"{page.name}: {outcome}; {written_words:,} of its {words:,} words are written")
