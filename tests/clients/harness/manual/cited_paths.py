"""Finds the files and Rust items that a Markdown page cites as code, and reports those that do not exist.

| Citation | Must exist |
|---|---|
| `crates/log/src/frame.rs`, also inside a command or a code block | From the root, or from a crate's folder |
| `frame.rs`, `src/world`, and other paths of source files | As the end of some path |
| A path in a table row that starts with a crate's name | In that crate's `src` |
| `log::frame`, `node::session::{clock, freshness}`, `Txn::put` | As a module or an item |

`*` and a folder in capitals, such as `NAME`, match any name.
"""

import functools
import os
import re
from collections.abc import Iterator
from pathlib import Path

BUILD_OUTPUT = {"target", "node_modules", "__pycache__"}
FENCED_BLOCK = re.compile(r"^ *```.*?^ *```", flags=re.MULTILINE | re.DOTALL)
FILE_PATH = re.compile(r"[\w.*-]+(/[\w.*-]+)*/?")
SOURCE_PATH = re.compile(r".*[\w*]\.(rs|py|js)|(.*/)?src/.*")
RUST_PATH = re.compile(r"(?<![\w:\[])[A-Za-z]\w*(?:::(?:[A-Za-z_]\w*|\{[\w:, ]+\}))+")
ITEM = r"\b(?:fn|struct|enum|trait|type|const|static|mod) +"


def walk(root: Path) -> Iterator[Path]:
    """Yields the files and folders of a repository, without build output and Git's own files."""
    for folder, subfolders, files in os.walk(root):
        subfolders[:] = [
            name
            for name in subfolders
            if name not in BUILD_OUTPUT and (name[0] != "." or name in (".cargo", ".ci", ".github"))
        ]
        yield from (Path(folder, name) for name in subfolders + files)


def expand(path: str) -> list[str]:
    """Turns `a::{b, c}::d` into `a::b::d` and `a::c::d`."""
    group = re.search(r"\{(.*?)\}", path)
    if not group:
        return [path]
    before, after = path[: group.start()], path[group.end() :]
    return [full for name in group[1].split(",") for full in expand(before + name.strip() + after)]


class Repository:
    def __init__(self, root: Path) -> None:
        paths = {path.relative_to(root).as_posix(): path for path in walk(root)}
        self.listing = "\n".join(paths)
        self.top_folders = {name for name, path in paths.items() if "/" not in name and path.is_dir()}
        # The source of each module, by its path from the crate's name on.
        self.modules: dict[str, str] = {}
        for name, path in paths.items():
            if found := re.fullmatch(r"(?:crates/)?(\w+)/src(/.+?)??(?:/lib|/main|/mod)?\.rs", name):
                module = found[1] + (found[2] or "").replace("/", "::")
                self.modules[module] = self.modules.get(module, "") + path.read_text()
        self.crates = {module for module in self.modules if "::" not in module}

    def missing(self, markdown: str) -> list[str]:
        """The citations in a page that lead nowhere."""
        missing = [path for block in FENCED_BLOCK.findall(markdown) for path in self.missing_from_root(block)]
        for line in FENCED_BLOCK.sub("", markdown).splitlines():
            row = re.match(r"\| `(\w+)` \|", line)
            crate = row[1] if row and row[1] in self.crates else None
            for code in re.findall(r"`([^`]+)`", line):
                missing += self.missing_files(code, crate)
                cited = [path for group in RUST_PATH.findall(code) for path in expand(group)]
                missing += [path for path in cited if not self.has_rust_path(path)]
        return missing

    def missing_files(self, code: str, crate: str | None) -> list[str]:
        if not FILE_PATH.fullmatch(code) or self.starts_at_root(code):
            return self.missing_from_root(code)
        if crate and (code.endswith(".rs") or "/" in code):
            return [] if self.has_file(f"crates/{crate}/src/", code) else [code]
        return [code] if SOURCE_PATH.fullmatch(code) and not self.has_file("(.*/)?", code) else []

    def missing_from_root(self, code: str) -> list[str]:
        words = [word.rstrip(".") for word in re.split(r"[\s=\"'`(),;]+", code)]
        paths = [word for word in words if FILE_PATH.fullmatch(word) and self.starts_at_root(word)]
        return [path for path in paths if not self.has_file(r"(crates/\w+/)?", path)]

    def starts_at_root(self, path: str) -> bool:
        return "/" in path and path.split("/")[0] in self.top_folders

    def has_file(self, prefix_pattern: str, path: str) -> bool:
        parts = path.rstrip("/").split("/")
        if BUILD_OUTPUT.intersection(parts):
            return True
        globs = ["*" if re.fullmatch("[A-Z]+", part) else part for part in parts]
        pattern = re.escape("/".join(globs)).replace(r"\*", r"[^/\n]*")
        return re.search(f"^{prefix_pattern}{pattern}$", self.listing, flags=re.MULTILINE) is not None

    def has_rust_path(self, path: str) -> bool:
        """A path starts with one of our crates, `crate`, `std`, a type, or a module of any crate."""
        first, *rest = path.removeprefix("trefoil_").split("::")
        if first == "std":
            return True
        if first[0].isupper():
            return self.has_member(first, rest[0])
        if first in self.crates:
            return self.has_item(first, rest)
        starts = self.crates if first == "crate" else {name for name in self.modules if name.endswith(f"::{first}")}
        return any(self.has_item(module, rest) for module in starts)

    def has_item(self, module: str, path: list[str]) -> bool:
        if not path:
            return True
        name, *rest = path
        if f"{module}::{name}" in self.modules:
            return self.has_item(f"{module}::{name}", rest)
        declaration = rf"{ITEM}{name}\b|\bpub(\(\w+\))? use [^;]*\b{name}\b(?!::)"
        return bool(re.search(declaration, self.modules[module])) and (not rest or self.has_member(name, rest[0]))

    def has_member(self, owner: str, name: str) -> bool:
        """Whether a file that declares or implements the type has such a method, constant, field or variant."""
        member = rf"{ITEM}{name}\b|^ +(pub\S* )?{name}(:[^:]|[,(]| [{{=])"
        return any(re.search(member, source, flags=re.MULTILINE) for source in self.sources_of_types.get(owner, []))

    @functools.cached_property
    def sources_of_types(self) -> dict[str, list[str]]:
        sources: dict[str, list[str]] = {}
        for source in self.modules.values():
            for heading in re.findall(r"^(?:pub\S* )?(?:struct|enum|trait|impl)\b.*", source, flags=re.MULTILINE):
                for name in re.findall(r"\b[A-Z]\w*", heading):
                    sources.setdefault(name, []).append(source)
        return sources
