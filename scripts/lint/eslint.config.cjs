// ESLint's recommended rules, for the browser and for Node. A script that uses what another script of its page declares
// says so: `/* global html */`, and there `/* exported html */`.
const js = require("@eslint/js");
const globals = require("globals");
const typescript = require("typescript-eslint");

module.exports = [
  js.configs.recommended,
  ...typescript.configs.strict.map((config) => ({ ...config, files: ["**/*.ts"] })),
  { languageOptions: { globals: { ...globals.browser, ...globals.node } } },
  { files: ["gateway/web/**/*.js", "lab/src/compare/page/**/*.js"], languageOptions: { sourceType: "script" } },
];
