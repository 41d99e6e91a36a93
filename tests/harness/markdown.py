"""The code in Markdown pages: blocks, inline spans, shell transcripts and `dwcp` calls."""

import itertools
import re
import shlex
import textwrap

_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_INDENTED = re.compile(r"^    (.*)$", re.MULTILINE)
_LIST_MARKER = re.compile(r"^ *(?:[-*]|\d+\.) ", re.MULTILINE)
_CALL = re.compile(r"(?:^|[|&;($]|bin/|^\s*\w+=\S+ )\s*dwcp (?=[a-z-])")


def fenced(text, *languages):
    return [body for language, body in _BLOCK.findall(text) if language in languages]


def shell_blocks(text):
    """Return each `sh` block with the nearest heading above it."""
    return [
        (section.partition("\n")[0], block)
        for section in re.split(r"\n###? ", text)
        for block in fenced(section, "sh")
    ]


def saved_files(text):
    """Return the blocks that a page tells its reader to save, as "Save it as `name.py`:" does."""
    return dict(re.findall(r"\sas\s`([\w/-]+\.\w+)`:\n\n```\w+\n(.*?)```", text, re.DOTALL))


def transcript(text):
    """Return (command, expected output) for each prompt in the `console` blocks."""
    session = "".join(map(textwrap.dedent, fenced(text.replace("\\\n", ""), "console")))
    steps = re.split(r"^\$ ", session, flags=re.MULTILINE)[1:]
    return [tuple(part.strip() for part in step.split("\n", 1)) for step in steps]


def code_lines(text):
    """Return the lines of shell and indented blocks, with continuation lines joined."""
    text = text.replace("\\\n", "")
    shell = "".join(fenced(text, "", "sh", "bash", "shell", "console"))
    return shell.splitlines() + _INDENTED.findall(_BLOCK.sub("", text))


def block_languages(text):
    """Return the language of each fenced block; an untagged one has the empty string."""
    return [language for language, _ in _BLOCK.findall(text)]


def indented_blocks(text):
    """Return the paragraphs that are code by their indentation, also inside a list's item."""
    blocks, margin = [], 0
    for paragraph in re.split(r"\n{2,}", _BLOCK.sub("", text)):
        indentation = len(paragraph) - len(paragraph.lstrip(" "))
        if indentation >= margin + 4:
            blocks.append(paragraph)
        elif markers := _LIST_MARKER.findall(paragraph):
            margin = len(markers[-1])
        elif paragraph:
            margin = indentation
    return blocks


def inline_code(text):
    return [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", _BLOCK.sub("", text))]


def invocations(line):
    """Yield the arguments of each `dwcp` call in a line of shell."""
    for call in _CALL.finditer(line):
        words = shlex.shlex(line[call.end() :], posix=True, punctuation_chars=True)
        words.whitespace_split = True
        yield list(itertools.takewhile(lambda word: not re.fullmatch(r"[|&;<>)]+", word), words))
