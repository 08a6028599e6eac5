"""The npm tarball, installed in an empty folder, with the TypeScript programs of the tests compiled against it."""

import atexit
import functools
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from pages import ROOT, blocks, read

PROGRAMS = (
    *ROOT.glob("typescript/examples/*.ts"),
    *ROOT.glob("typescript/tests/*.ts"),
    "tests/e2e/clients/drivers/driver.ts",
)
PAGES = "README.md", "typescript.md"
RUNTIMES = "node", "bun", "deno"


def runtime(name: str) -> list[str]:
    """The command that runs a JavaScript file. Bun and Deno come from tests/e2e/package.json, and stay offline."""
    if name == "node":
        return ["node"]
    pattern = {"bun": "@oven/bun-*/bin/bun", "deno": "@deno/*/deno"}[name]
    binary = str(min(Path(os.environ["NODE_PATH"]).glob(pattern), key=lambda path: len(str(path))))
    if name == "bun":
        return ["env", "DO_NOT_TRACK=1", "BUN_RUNTIME_TRANSPILER_CACHE_PATH=0", binary, "--no-install"]
    cache = f"DENO_DIR={installed_package() / 'deno'}"
    return ["env", "DENO_NO_UPDATE_CHECK=1", cache, binary, "run", "--allow-all", "--no-lock", "--cached-only"]


@functools.cache
def installed_package():
    """The folder. It has `NAME.js` for each program, and `PAGE.js` with the `ts` blocks of each page."""
    tarball = Path(subprocess.check_output([ROOT / "scripts/build-npm"], text=True).strip())
    folder, tools = Path(tempfile.mkdtemp(prefix="quorate-npm-")), tarball.parents[1] / "lint/node_modules"
    atexit.register(shutil.rmtree, folder)
    (folder / "package.json").write_text('{"type": "module"}')
    subprocess.check_call(["npm", "install", "--offline", "--no-audit", "--no-fund", tarball], cwd=folder)
    for program in PROGRAMS:
        shutil.copy(ROOT / program, folder)
    for page in PAGES:
        (folder / f"{page}.ts").write_text("".join(text for _, kind, text in blocks(read(page)) if kind == "ts"))
    options = "--strict --skipLibCheck --target es2022 --module nodenext --types node --typeRoots".split()
    subprocess.check_call([tools / ".bin/tsc", *options, tools / "@types", *folder.glob("*.ts")], cwd=folder)
    return folder
