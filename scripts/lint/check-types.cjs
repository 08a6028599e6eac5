// Checks the types of one TypeScript file, or JavaScript file with JSDoc, strictly:
//   node scripts/lint/check-types.cjs FILE
//
// `tsc --checkJs` would also report the exempt files that this one uses, and refuses a file without an extension.
const path = require("node:path");
const ts = require("typescript");

const ROOT = path.resolve(__dirname, "../..");
const MODULES = path.resolve(require.resolve("typescript/package.json"), "../..");
// The scripts of a page share their declarations: all pages have those of gateway/web/, the report also its own.
const REPORT = path.join(ROOT, "lab/src/compare/page");

const file = path.resolve(process.argv[2]);
const name = path.extname(file) ? file : `${file}.js`;
const folders = [path.join(ROOT, "gateway/web"), ...(file.startsWith(REPORT) ? [REPORT] : [])];
const neighbours = folders.flatMap((folder) => ts.sys.readDirectory(folder, [".js"]));
const isForBrowser = [...folders, path.join(ROOT, "gateway")].some((folder) => file.startsWith(folder));

/** @type {import("typescript").CompilerOptions} */
const options = {
  allowJs: true,
  checkJs: true,
  strict: true,
  noEmit: true,
  target: ts.ScriptTarget.ES2025,
  module: ts.ModuleKind.Preserve,
  moduleDetection: isForBrowser ? ts.ModuleDetectionKind.Auto : ts.ModuleDetectionKind.Force,
  types: isForBrowser ? [] : ["node"],
  typeRoots: [path.join(MODULES, "@types")],
  paths: {
    quorate: [path.join(ROOT, "typescript/src/index.ts")],
    "quorate/testing": [path.join(ROOT, "typescript/src/testing.ts")],
    "*": [path.join(MODULES, "*")],
  },
};
const host = ts.createCompilerHost(options);
host.readFile = (/** @type {string} */ wanted) => ts.sys.readFile(wanted === name ? file : wanted);

const program = ts.createProgram(isForBrowser ? [...neighbours, name] : [name], options, host);
const source = program.getSourceFile(name);
const errors = ts.getPreEmitDiagnostics(program, source);
process.stdout.write(ts.formatDiagnostics(errors, host));
process.exitCode = errors.length > 0 ? 1 : 0;
