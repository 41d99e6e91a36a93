"""Random changes in their JSON form, on so few paths that they often meet."""

NAMES = ("a", "a", "b", "b", "0", "1", "-", "x/~")
SCALARS = (0, 1, 7, 0.1, "s", "t", True, None)


def any_path(dice):
    names = [dice.choice("ab"), *dice.choices(NAMES, k=dice.choice((0, 0, 1, 1, 2)))]
    return "".join("/" + name.replace("~", "~0").replace("/", "~1") for name in names)


def any_value(dice, depth=2):
    kind = dice.random() if depth else 1
    if kind < 0.3:
        return {name: any_value(dice, depth - 1) for name in dice.sample(NAMES, dice.randrange(3))}
    if kind < 0.55:
        return [any_value(dice, depth - 1) for _ in range(dice.randrange(4))]
    return dice.choice(SCALARS)


def any_change(dice):
    kind = dice.random()
    if kind < 0.05:
        return {"document": None}
    if kind < 0.25:
        return {"document": {name: any_value(dice) for name in "abc" if dice.random() < 0.5}}
    change = {}
    for _ in range(dice.choice((1, 1, 1, 2, 3))):
        operation, path = (
            dice.choice(
                [
                    "patch",
                    "patch",
                    "add",
                    "add",
                    "insert",
                    "discard",
                    "remove",
                    "remove",
                    "concurrent",
                ]
            ),
            any_path(dice),
        )
        if operation == "remove":
            change.setdefault(operation, []).append(path)
        else:
            value = {
                "add": dice.choice((1, -1, 5, 0.2)),
                "insert": dice.sample(SCALARS, 2),
                "discard": dice.sample(SCALARS, 3),
            }.get(operation) or any_value(dice)
            change.setdefault(operation, {})[path] = value
    return change


def vm_change(dice):
    """Return a change of a VM; most need an amendment, and many do not fit the entity."""
    number = dice.randrange(1, 1_000)
    power = dice.choice(("on", "off"))
    disk = f"/disks/{dice.randrange(3)}"
    tags = dice.sample("wxyz", 2)
    return dice.choice(
        (
            {"document": None},
            {"document": {"power": power, "n": number, "disks": [{"gb": 1}], "tags": tags}},
            {"document": {"power": power, "disks": [{"gb": number}, {"gb": 2}]}},
            {"add": {"/n": number}},
            {"add": {"/n": -number, f"{disk}/gb": 1}},
            {"add": {"/n": number, "/power": 1}},
            {"patch": {"/n": number}},
            {"patch": {"/power": power, f"{disk}/gb": number}},
            {"patch": {"/disks/-": {"gb": number}}},
            {"patch": {"/tags": tags, "/power": power}},
            {"remove": [dice.choice((disk, "/n", "/tags"))]},
            {"insert": {"/tags": tags}},
            {"discard": {"/tags": tags}},
        )
    )
