"""configuration.md: the options of a mirror rule."""

from streams.mirror.rules.rule import OPTIONS


def rule_options_table():
    rows = ["| option | field | meaning |", "|---|---|---|"]
    for option in sorted(OPTIONS, key=lambda option: not option.declared.has_flag):
        declared = option.declared
        flag = f"`--{option.flag}` " if declared.has_flag else ""
        meaning = [declared.help]
        if declared.choices:
            meaning.append(f"One of {', '.join(f'`{choice}`' for choice in declared.choices)}.")
        if declared.shows_default:
            meaning.append(f"Default: `{option.default}`.")
        if not declared.is_in_file:
            meaning.append("Only for `POST /mirror`.")
        rows.append(f"| {flag}| `{option.name}` | {' '.join(meaning)} |")
    return "\n".join(rows)


PARTS = {"mirror rules": rule_options_table}
