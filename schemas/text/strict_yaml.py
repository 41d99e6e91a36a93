"""YAML within limits, in which a repeated key does not silently replace the first."""

import re
from typing import Any, Final

import yaml

from schemas.text.decoding import TextError

DEPTH_MAX: Final = 64
VALUES_MAX: Final = 100_000

_CHARS_PER_VALUE: Final = 100  # long text counts as several values, since aliases multiply it
_NUMBER_CHARS_MAX: Final = 100
_TAG: Final = "tag:yaml.org,2002:"


def parse_yaml(text: str) -> tuple[Any, list[TextError]]:
    """Return the value of one YAML document, and an error for each contradictory key.

    Raises:
        TextError: The text is not YAML, or is past a limit.
    """
    try:
        loader = _Loader(text)
        return loader.only_document(), loader.repeated_keys
    except yaml.MarkedYAMLError as error:
        # PyYAML's own message quotes the line, which may hold a secret.
        cause = str(error.problem)
        if "'\\t'" in cause:
            cause = "YAML takes spaces here, not tabs"
        elif error.context_mark is not None:
            cause += f" ({error.context} on line {error.context_mark.line + 1})"
        if "\u00a0" in text:
            first = text.count("\n", 0, text.index("\u00a0")) + 1
            cause += f"; line {first} has a no-break space, which YAML does not take for a space"
        line = error.problem_mark.line + 1 if error.problem_mark else None
        raise TextError(line, cause) from error
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise TextError(line, f"remove the control character {text[error.position]!r}") from error


class _Loader(yaml.SafeLoader):
    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.repeated_keys: list[TextError] = []
        self._depth = 0
        self._value_count = 0
        # Of each finished node, with aliases expanded.
        self._sizes: dict[yaml.Node, int] = {}
        self._heights: dict[yaml.Node, int] = {}

    def only_document(self: Any) -> Any:
        """Return the one document that is not empty."""
        content = None
        while self.check_node():
            node = self.get_node()
            if node.tag == f"{_TAG}null":
                continue
            if content is not None:
                raise TextError(_line(node), "a second document begins; remove the `---` above")
            content = self.construct_document(node)
        return content

    def fetch_more_tokens(self) -> None:
        try:
            super().fetch_more_tokens()
        except (ValueError, OverflowError) as error:
            raise TextError(self.line + 1, f"invalid escape or number ({error})") from error

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.peek_event()  # type: ignore[no-untyped-call] # PyYAML's stubs
        self._check_limits(event, height=1)
        count_before = self._value_count
        self._depth += 1
        node: Any = super().compose_node(parent, index)
        self._depth -= 1
        if isinstance(event, yaml.AliasEvent):
            if node not in self._sizes:
                raise TextError(_line(event), "this alias refers to a value that contains it")
            self._value_count += self._sizes[node]
        else:
            self._value_count += 1 + len(getattr(event, "value", "")) // _CHARS_PER_VALUE
            self._sizes[node] = self._value_count - count_before
            self._heights[node] = 1 + max((self._heights[n] for n in _children(node)), default=0)
            if isinstance(node, yaml.MappingNode):
                self._check_keys(node)
        self._check_limits(event, self._heights[node])
        return node

    def _check_limits(self, event: yaml.Event, height: int) -> None:
        if self._depth + height > DEPTH_MAX:
            raise TextError(_line(event), f"the limit is {DEPTH_MAX} levels of nesting")
        if self._value_count > VALUES_MAX:
            cause = f"the limit is {VALUES_MAX:,} values, with aliases expanded"
            raise TextError(_line(event), cause)

    def _check_keys(self, mapping: yaml.MappingNode) -> None:
        seen: dict[str, tuple[yaml.Node, yaml.Node]] = {}
        for key, value in mapping.value:
            if not isinstance(key, yaml.ScalarNode) or key.tag == f"{_TAG}merge":
                continue
            key.tag = f"{_TAG}str"  # a topic may be called `2024`, and a region `no`
            first_key, first_value = seen.setdefault(key.value, (key, value))
            if not _is_same(first_value, value):
                cause = f"{key.value[:80]!r} is also set on line {_line(first_key)}; merge the two"
                self.repeated_keys.append(TextError(_line(key), cause))

    def construct_object(self, node: Any, deep: bool = False) -> Any:  # noqa: FBT001, FBT002 - PyYAML's signature
        kind = node.tag.removeprefix(_TAG)
        if kind in ("int", "float") and len(node.value) > _NUMBER_CHARS_MAX:
            raise TextError(_line(node), "this number is too long; quote it if it is text")
        try:
            if kind == "int" and re.fullmatch(r"0[0-9]+", node.value):
                return int(node.value)  # YAML 1.1 would read port 07400 as octal
            if kind == "str":
                node.value.encode()  # an escape can make half a surrogate pair
            return super().construct_object(node, deep)
        except (ValueError, LookupError, AttributeError, TypeError) as error:
            raise TextError(_line(node), f"not a valid {kind}; quote it if it is text") from error


def _children(node: yaml.Node) -> list[yaml.Node]:
    if isinstance(node, yaml.MappingNode):
        return [child for pair in node.value for child in pair]
    return node.value if isinstance(node, yaml.SequenceNode) else []


def _is_same(first: yaml.Node, second: yaml.Node) -> bool:
    if first is second:
        return True
    if (type(first), first.tag, len(first.value)) != (type(second), second.tag, len(second.value)):
        return False
    if isinstance(first, yaml.ScalarNode):
        return bool(first.value == second.value)
    return all(map(_is_same, _children(first), _children(second)))


def _line(part: Any) -> int:
    return int(part.start_mark.line) + 1
