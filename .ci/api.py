"""The steps of `.ci/api` that work on rustdoc's JSON: `merge TO FROM...` and `compare RELEASED CURRENT`."""

import gc
import json
import sys
from pathlib import Path

HIDDEN = {"other": "#[doc(hidden)]"}
# No program on stable Rust depends on these.
IGNORED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# The keys under which a number, or a list of numbers, is the id of an item.
ID_KEYS = {"id", "items", "impls", "implementations", "variants", "fields", "tuple"}


def load(path):
    return json.loads(Path(path).read_text())


def renumber(value, new_id, new_crate_id, key=None):
    """Returns a copy of a part of rustdoc's JSON with other ids of items and crates."""
    if isinstance(value, dict):
        return {
            name: renumber(inner, new_id, new_crate_id, "id" if key == "links" else name)
            for name, inner in value.items()
        }
    if isinstance(value, list):
        return [renumber(inner, new_id, new_crate_id, key) for inner in value]
    if value is not None and key == "crate_id":
        return new_crate_id(value)
    return new_id(value) if isinstance(value, int) and key in ID_KEYS else value


def link_implementations(index):
    """Lists each implementation at its type and at its trait's arguments, as rustdoc does only within one crate."""
    for item in index.values():
        block = item["inner"].get("impl")
        if block is None or block["blanket_impl"]:
            continue
        arguments = ((block["trait"] or {}).get("args") or {}).get("angle_bracketed", {}).get("args", [])
        for named in [block["for"], *(argument.get("type", {}) for argument in arguments)]:
            if "borrowed_ref" in named:
                named = named["borrowed_ref"]["type"]
            target = index.get(named["resolved_path"]["id"]) if "resolved_path" in named else None
            if target is not None:
                blocks = next(iter(target["inner"].values())).get("impls", [])
                if item["id"] not in blocks:
                    blocks.append(item["id"])


def merge(destination, *sources):
    """Describes `quorate` and its layers as one crate, because rustdoc's JSON does not follow a re-export into another crate."""
    crates = {Path(source).stem: load(source) for source in sources}
    merged = crates["quorate"] | {"index": {}, "paths": {}, "external_crates": {}}
    ids, crate_ids = {}, {}
    for name, crate in crates.items():

        def new_id(old, name=name, paths=crate["paths"]):
            # An item has another id in each crate that names it, but the same path.
            summary = paths.get(str(old))
            return ids.setdefault((summary["kind"], *summary["path"]) if summary else (name, old), len(ids))

        def new_crate_id(old, others=crate["external_crates"]):
            if old == 0 or others[str(old)]["name"] in crates:
                return 0
            new = crate_ids.setdefault(others[str(old)]["name"], len(crate_ids) + 1)
            merged["external_crates"][new] = others[str(old)]
            return new

        for table in ("index", "paths"):
            for old, entry in crate[table].items():
                if entry["crate_id"] == 0 or new_id(int(old)) not in merged[table]:
                    merged[table][new_id(int(old))] = renumber(entry, new_id, new_crate_id)
        if name == "quorate":
            merged["root"] = new_id(crate["root"])
    link_implementations(merged["index"])
    Path(destination).write_text(json.dumps(merged))


def public_items(index, item_id, path):
    """Yields an item and all in its modules, once for each path by which a program can name it."""
    item = index.get(str(item_id))
    if item is None or HIDDEN in item["attrs"]:
        return
    inner = item["inner"]
    yield path, item
    for child_id in inner.get("module", {}).get("items", []):
        child = index[str(child_id)]
        if is_public(index, child_id):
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
    item = index.get(str(item_id))
    return item is not None and item["visibility"] in ("public", "default") and HIDDEN not in item["attrs"]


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
        for block in (index[str(one)]["inner"]["impl"] for one in inner.get("impls", []) if is_public(index, one)):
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
    {"merge": merge, "compare": compare}[sys.argv[1]](*sys.argv[2:])
