"""A rule's form in `dwcp.settings`. Pure."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from schemas.errors import InvalidChangeError
from streams.mirror.model.seams import Reversal
from streams.mirror.rules.rule import OPTIONS, Rule
from streams.mirror.rules.rules import Rules
from streams.settings_keys import SettingPrefix

RULES: Final = "mirror"  # begins the keys that `RuleLoader` reads
_BASE: Final = SettingPrefix.MIRROR
_OPTIONS: Final = SettingPrefix.MIRROR_OPTIONS
_EXTENDED: Final = SettingPrefix.MIRROR_EXTENDED
_AT_LEAST_ONCE: Final = "at_least_once"  # in `_OPTIONS`: a whole rule without transactions
TAKEN_BACK: Final = SettingPrefix.TAKEN_BACK  # `Rules.taken_back`
REVERSED: Final = SettingPrefix.MIRROR_REVERSED  # `Rules.reversals`
# The fields under `_BASE`, which has no others.
_BASE_FIELDS: Final = (
    "source",
    "topic",
    "same_name",
    "priority",
    "limit_mib_s",
    "follow_settings",
    "follow_acls",
    "schema_ids",
    "paused",
    "resume_at",
    "resumed_ms",
)
_NEWER: Final = ("defaults_from", "exclude_settings", "literal_acls", "on_overrun", "transactions")


def stored_rule(key: str, rule: Rule | None) -> dict[str, Any]:
    """Return the settings that store or remove a rule, in the order in which to write them.

    A rule has three keys. The last one applies the others, and is null for a whole rule:

    - A plain rule has its base fields in the last key, and the others in `_OPTIONS`.
    - An extended rule is whole in `_EXTENDED`.
    - A rule without transactions is whole in `_OPTIONS`, under `_AT_LEAST_ONCE`.
    """
    if rule is not None and not rule.transactions:
        return {
            _EXTENDED + key: None,
            _OPTIONS + key: {_AT_LEAST_ONCE: rule.to_json()},
            _BASE + key: None,
        }
    if rule is None or rule.is_extended:
        return {
            _OPTIONS + key: None,
            _EXTENDED + key: rule and rule.to_json(),
            _BASE + key: None,
        }
    options = rule.to_json()
    base = {name: options.pop(name) for name in _BASE_FIELDS}
    return {
        _EXTENDED + key: None,
        _OPTIONS + key: options,
        _BASE + key: base,
    }


def read_rule(stored: Mapping[str, Any]) -> Rule:
    """Read `Rule.to_json` of any release; raises TypeError or ValueError."""
    rule = Rule(**{name: stored[name] for name in stored.keys() & Rule.__dataclass_fields__.keys()})
    try:
        rule.pattern.check("topic")
    except InvalidChangeError as error:
        raise ValueError(str(error)) from None
    lists = (option.attribute for option in OPTIONS if option.is_list)
    tuples: dict[str, Any] = {name: tuple(getattr(rule, name)) for name in lists}
    # A resume by 0.1.0 has stored only the base fields.
    return replace(rule, promoted=rule.promoted and rule.paused, **tuples)


class RuleLoader:
    """Puts the stored rules into `rules`: those for the source regions that `is_wanted` accepts."""

    def __init__(self, rules: Rules, is_wanted: Callable[[str], bool] = lambda _: True) -> None:
        self._rules = rules
        self._is_wanted = is_wanted
        self._options: dict[str, dict[str, Any]] = {}
        self._extended: dict[str, dict[str, Any]] = {}

    def load(self, name: str, value: Any) -> None:
        """Apply a setting of `stored_rule`, named without `RULES`; unknown fields are skipped."""
        suffix, _, key = name.partition("/")
        prefix = f"{RULES}{suffix}/"
        if not self._is_wanted(key.partition("/")[0]):
            return
        if prefix == _OPTIONS:
            self._options[key] = dict(value or {})
        elif prefix == _EXTENDED:
            self._extended[key] = dict(value or {})
        elif prefix == REVERSED and value is None:
            self._rules.reversals.pop(key, None)
        elif prefix == REVERSED:
            self._rules.reversals[key] = Reversal.from_json(value)
        elif prefix == _BASE and value:
            # A rule without stored options never raises a retention.
            self._load_rule(key, (self._options.get(key) or {"keep_retention": True}) | value)
        elif prefix == _BASE:
            at_least_once = self._options.get(key, {}).get(_AT_LEAST_ONCE)
            self._load_rule(key, self._extended.get(key) or at_least_once)

    def _load_rule(self, key: str, stored: Mapping[str, Any] | None) -> None:
        rule = read_rule(stored) if stored else None
        # Release 0.2.0 stored a copy of the file's rule at each pause, without the newer options.
        if rule and stored and "from_file" not in stored and (base := self._rules.in_file(rule)):
            copy = replace(rule, from_file=True, **{name: getattr(base, name) for name in _NEWER})
            is_same = base.key != key or base.pattern == rule.pattern
            rule = copy if is_same and self._rules.has_options_of_file(copy) else rule
        self._rules.change(key, rule)
