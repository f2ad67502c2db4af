"""The steps of `.ci/api` that work on rustdoc's JSON: `reveal FROM TO` and `compare RELEASED CURRENT`."""

import gc
import json
import sys
from pathlib import Path

HIDDEN = {"other": "#[doc(hidden)]"}
# No program on stable Rust depends on these.
IGNORED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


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


def public_items(index, item_id, path):
    """Yields an item and all in its modules, once for each path by which a program can name it."""
    item = index.get(str(item_id))
    if item is None or HIDDEN in item["attrs"]:
        return
    inner = item["inner"]
    yield path, item
    for child_id in inner.get("module", {}).get("items", []):
        child = index[str(child_id)]
        if child["visibility"] == "public":
            target = child["inner"].get("use", child)
            yield from public_items(index, target["id"], path if target.get("is_glob") else f"{path}::{target['name']}")


def fields_of(item):
    """Returns the ids of the fields of a struct or a variant, with `None` for those that rustdoc has left out."""
    kind = next(iter(item["inner"].values()))["kind"]
    if isinstance(kind, str):
        return []
    [fields] = kind.values()
    return fields if "tuple" in kind else fields["fields"] + [None] * fields["has_stripped_fields"]


def is_public(index, item_id):
    return item_id is not None and index[str(item_id)]["visibility"] in ("public", "default")


def can_grow(index, item):
    """Returns whether a type or a variant can get another field or variant without breaking a program."""
    if "non_exhaustive" in item["attrs"]:
        return True
    return "enum" not in item["inner"] and not all(is_public(index, field) for field in fields_of(item))


def has_default(member):
    """Returns whether an implementation of a trait may leave a method or a constant out."""
    inner = member["inner"]
    return bool(inner.get("function", {}).get("has_body") or inner.get("assoc_const", {}).get("value"))


def promises(index, path, item):
    """Yields a line for each property of an item that a program can depend on, except the types in it."""
    [(kind, inner)] = item["inner"].items()
    yield path
    members = []
    if kind == "function":
        yield f"{path} takes {len(inner['sig']['inputs'])} arguments"
    elif kind == "trait":
        members += inner["items"]
        required = [one for one in members if not has_default(index[str(one)])]
        yield f"{path} requires only {sorted(index[str(one)]['name'] for one in required)}"
    elif kind in ("struct", "enum", "variant"):
        members += inner["variants"] if kind == "enum" else fields_of(item)
        if not can_grow(index, item):
            yield f"{path} has only {sorted(index[str(one)]['name'] for one in members)}"
        for block in (index[str(one)]["inner"]["impl"] for one in inner.get("impls", [])):
            if block["trait"] is None:
                members += block["items"]
            elif not (block["is_negative"] or block["blanket_impl"]):
                name, own = block["trait"]["path"].split("::")[-1], index.get(str(block["trait"]["id"]))
                if name not in IGNORED_TRAITS and (own is None or own["visibility"] == "public"):
                    yield f"{path} implements {name}"
    for member in (index[str(one)] for one in members if is_public(index, one)):
        yield from promises(index, f"{path}::{member['name']}", member)


def compare(released, current):
    """Fails if a promise of the release is broken, or if a type that the release does not have cannot grow."""
    crates = load(released), load(current)
    old_items, items = (list(public_items(crate["index"], crate["root"], "quorate")) for crate in crates)
    old_index, index = (crate["index"] for crate in crates)
    made = {line for path, item in old_items for line in promises(old_index, path, item)}
    kept = {line for path, item in items for line in promises(index, path, item)}
    old_ids = {item["id"] for path, item in items if path in made}
    findings = [f"only in the release: {line}" for line in sorted(made - kept)] + [
        f"{item['span']['filename']}:{item['span']['begin'][0]}: the new type {path} needs #[non_exhaustive] or a private field"
        for path, item in items
        if item["inner"].keys() & {"struct", "enum"} and item["id"] not in old_ids and not can_grow(index, item)
    ]
    if findings:
        sys.exit("\n".join(findings))
    print(f"figure: {len(made)} promises of the released API are kept")


if __name__ == "__main__":
    # The collector would walk the loaded JSON again and again.
    gc.disable()
    {"reveal": reveal, "compare": compare}[sys.argv[1]](*sys.argv[2:])
