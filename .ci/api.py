"""The steps of `.ci/api` that work on rustdoc's JSON: `reveal FROM TO` and `closed RELEASED CURRENT`."""

import json
import sys
from pathlib import Path

HIDDEN = {"other": "#[doc(hidden)]"}


def load(path):
    return json.loads(Path(path).read_text())


def reveal(source, destination):
    """Removes `doc(hidden)`, which exempts an item from the comparison. Earlier releases showed what is hidden now."""
    crate = load(source)
    hidden = [item for item in crate["index"].values() if HIDDEN in item["attrs"]]
    if not hidden:
        sys.exit("no item is hidden: has the format of rustdoc changed?")
    for item in hidden:
        # Only the program and the addon use this module.
        if not (item["name"] == "admin" and "module" in item["inner"]):
            item["attrs"].remove(HIDDEN)
    Path(destination).write_text(json.dumps(crate))


def public_types(index, item_id, path):
    """Yields each struct and enum under an item, once for each path by which a program can name it."""
    item = index.get(str(item_id))
    if item is None or HIDDEN in item["attrs"]:
        return
    inner = item["inner"]
    if "struct" in inner or "enum" in inner:
        yield path, item
    for child_id in inner.get("module", {}).get("items", []):
        child = index[str(child_id)]
        if child["visibility"] == "public":
            target = child["inner"].get("use", child)
            yield from public_types(index, target["id"], path if target.get("is_glob") else f"{path}::{target['name']}")


def can_grow(index, item):
    """Returns whether a type can get another field or variant without breaking a program."""
    if "non_exhaustive" in item["attrs"]:
        return True
    kind = item["inner"].get("struct", {}).get("kind", "unit")
    if kind == "unit":
        return False
    fields = kind["tuple"] if "tuple" in kind else kind["plain"]["fields"]
    return any(index[str(field)]["visibility"] != "public" for field in fields)


def closed(released, current):
    """Fails if a type that the release does not have cannot grow."""
    released, current = load(released), load(current)
    old_paths = dict(public_types(released["index"], released["root"], "quorate"))
    types = dict(public_types(current["index"], current["root"], "quorate"))
    old_ids = {item["id"] for path, item in types.items() if path in old_paths}
    findings = [
        f"{item['span']['filename']}:{item['span']['begin'][0]}: the new type {path} needs #[non_exhaustive] or a private field"
        for path, item in types.items()
        if item["id"] not in old_ids and not can_grow(current["index"], item)
    ]
    if findings:
        sys.exit("\n".join(findings))
    print(f"figure: {len(old_ids)} released types")


if __name__ == "__main__":
    {"reveal": reveal, "closed": closed}[sys.argv[1]](*sys.argv[2:])
