"""The npm tarball, installed in an empty folder, with the TypeScript programs of the tests compiled against it."""

import atexit
import functools
import shutil
import subprocess
import tempfile
from pathlib import Path

from pages import ROOT, blocks, read

PROGRAMS = *ROOT.glob("typescript/examples/*.ts"), "tests/e2e/clients/drivers/driver.ts", "typescript/tests/client.ts"
PAGES = "README.md", "typescript.md"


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
