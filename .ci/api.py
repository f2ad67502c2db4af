"""Merges rustdoc's JSON of `quorate` and its layers for `.ci/api`: `api.py TO FROM...`.

cargo-semver-checks does not follow a re-export into another crate, so it would overlook the types of the layers.
"""

import gc
import json
import sys
from pathlib import Path

# The keys under which a number, or a list of numbers, is the id of an item.
ID_KEYS = {"id", "items", "impls", "implementations", "variants", "fields", "tuple"}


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
    """Describes `quorate` and its layers as one crate."""
    crates = {Path(source).stem: json.loads(Path(source).read_text()) for source in sources}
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


if __name__ == "__main__":
    # The collector would walk the loaded JSON again and again.
    gc.disable()
    merge(*sys.argv[1:])
