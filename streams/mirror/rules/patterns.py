"""Names, globs and regular expressions that select topics or consumer groups. Pure."""

import re
from collections import defaultdict
from collections.abc import Iterable
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final, NamedTuple

from schemas.errors import InvalidChangeError
from streams.mirror.rules.expressions import ExpressionError, compiled

TOPIC_GLOB: Final = re.compile(r"[A-Za-z0-9._*?-]{1,249}")
EXCLUDES_MAX: Final = 200
_DOTTED_NAME: Final = re.compile(r"\^*((?:[\w.-]|\\[._-])+)\$?", re.ASCII)
_GLOBS_MAX: Final = 100
_REGEX: Final = " --regex"
_EXCLUDE: Final = " --exclude "


class Pattern(NamedTuple):
    """A name or glob or, with `regex`, a regular expression; `exclude` has the same syntax.

    `str` gives one line that `parse` reads back. Group rules are stored and sent in that form.
    """

    text: str
    regex: bool = False
    exclude: tuple[str, ...] = ()

    def __str__(self) -> str:
        return _EXCLUDE.join((self.text + _REGEX * self.regex, *self.exclude))

    @property
    def is_name(self) -> bool:
        """Whether it stands for one name only."""
        return not self.regex and "*" not in self.text and "?" not in self.text

    @property
    def globs(self) -> list[str]:
        """Globs that cover all its names, and perhaps more."""
        if not self.regex:
            return [self.text]
        prefixes = compiled(self.text).prefixes
        return ["*"] if len(prefixes) > _GLOBS_MAX else [f"{prefix}*" for prefix in prefixes]

    def matches(self, name: str) -> bool:
        """Tell whether it selects a name."""
        return _matches(self, name)

    def rank(self, name: str) -> tuple[bool, int, str]:
        """Order the patterns that match a name: the name itself, then by literal characters."""
        literals = min(len(glob) - glob.count("*") - glob.count("?") for glob in self.globs)
        return self.text != name, -literals, self.text

    def check(self, field: str) -> None:
        """Raise InvalidChangeError, naming `field` or `exclude`, unless it can be used."""
        if len(self.exclude) > EXCLUDES_MAX:
            raise InvalidChangeError("exclude", len(self.exclude), f"give at most {EXCLUDES_MAX}")
        if self.exclude and self.is_name:
            remedy = f"{self.text} is a single name: only patterns take exclusions"
            raise InvalidChangeError("exclude", self.exclude[0], remedy)
        parts: list[tuple[str, object]] = [("exclude", text) for text in self.exclude]
        for name, text in ((field, self.text), *parts):
            if not isinstance(text, str) or not text or _REGEX in text or _EXCLUDE in text:
                raise InvalidChangeError(name, text, "give one name or pattern")
            try:
                if self.regex:
                    compiled(text)
            except ExpressionError as error:
                advice = "; write .* for any characters" if text.startswith("*") else ""
                remedy = f"not a usable regular expression: {error}{advice}"
                raise InvalidChangeError(name, text[:200], remedy) from None

    def hints(self) -> list[str]:
        """Point out likely mistakes. `payments.*` is a plausible glob, but `orders-.*` is not."""
        texts = (self.text, *self.exclude)
        if self.regex:
            return [
                f"in the regular expression '{text}', * repeats one character: did you mean .*?"
                for text in texts
                if re.fullmatch(r"[\w-]+\*", text)
            ]
        return [regex_hint(text) for text in texts if re.search(r"(^|[-_.])\.[*+]|[|^$\\]", text)]


class PatternIndex:
    """Finds the patterns that match a name, without trying each name of a long list.

    In MirrorMaker's lists a dotted name is a regular expression. Such a one is looked up by its
    length and the characters between its dots.
    """

    def __init__(self, patterns: Iterable[Pattern]) -> None:
        self._by_length: dict[int, dict[tuple[int, ...], dict[str, list[Pattern]]]] = {}
        self._others: list[Pattern] = []
        for pattern in patterns:
            if (spelled := spelled_name(pattern)) is None:
                self._others.append(pattern)
                continue
            name, dots = spelled
            by_dots = self._by_length.setdefault(len(name), defaultdict(dict))
            by_dots[dots].setdefault(_without(name, dots), []).append(pattern)

    def matching(self, name: str) -> list[Pattern]:
        """Return those that select a name."""
        candidates = [*self._others]
        for dots, by_rest in self._by_length.get(len(name), {}).items():
            candidates += by_rest.get(_without(name, dots), ())
        return [pattern for pattern in candidates if pattern.matches(name)]


@lru_cache(maxsize=16_384)
def spelled_name(pattern: Pattern) -> tuple[str, tuple[int, ...]] | None:
    """Return the name that a pattern spells out, and where its dots take any character."""
    if not pattern.regex:
        return (pattern.text, ()) if pattern.is_name else None
    if (match := _DOTTED_NAME.fullmatch(pattern.text)) is None:
        return None
    items = re.findall(r"\\?.", match[1])
    return match[1].replace("\\", ""), tuple(at for at, item in enumerate(items) if item == ".")


def _without(name: str, positions: tuple[int, ...]) -> str:
    for at in reversed(positions):
        name = name[:at] + name[at + 1 :]
    return name


@lru_cache(maxsize=16_384)
def parse(line: str) -> Pattern:
    """Read what `str` made of a pattern. Any other text is a name or glob."""
    head, *exclude = line.split(_EXCLUDE)
    pattern = Pattern(head.removesuffix(_REGEX), head.endswith(_REGEX), (*exclude,))
    try:
        pattern.check("pattern")
    except InvalidChangeError:
        return Pattern(line)
    return pattern


def is_pattern(name: str) -> bool:
    """Tell whether a name stands for several."""
    return not parse(name).is_name


def most_specific(patterns: Iterable[str], name: str) -> str | None:
    """Return the pattern for a name: the name itself, else the one with most literal characters."""
    matching = (line for line in patterns if parse(line).matches(name))
    return min(matching, key=lambda line: parse(line).rank(name), default=None)


def regex_hint(pattern: str) -> str:
    """Return advice if a glob looks like a regular expression; otherwise an empty string."""
    if not re.search(r"\.[*+?]|[][()|^$\\]", pattern):
        return ""
    glob = re.sub(r"(?<!\\)\.[*+]", "*", pattern.strip("^$")).replace("\\.", ".")
    example = f": did you mean '{glob}'?" if glob != pattern and TOPIC_GLOB.fullmatch(glob) else ""
    hint = "without --regex, patterns are not regular expressions, only * and ? are wildcards"
    return hint + example


@lru_cache(maxsize=65_536)
def _matches(pattern: Pattern, name: str) -> bool:
    def fits(text: str) -> bool:
        return compiled(text).matches(name) if pattern.regex else fnmatchcase(name, text)

    return fits(pattern.text) and not any(map(fits, pattern.exclude))
