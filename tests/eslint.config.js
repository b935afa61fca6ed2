// Paths are relative to the repository's root, where `cargo xtask test --only lint` runs eslint.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  // This file predates the linter. Do not add to the list.
  { ignores: ["tests/clients/applications.js"] },
  { ignores: ["crates/server/console/vendor/"] },
  js.configs.recommended,
  {
    files: ["tests/**/*.js", "examples/testing/*.js", "packaging/npm/*.js"],
    languageOptions: { sourceType: "commonjs", globals: globals.node },
  },
  { files: ["examples/editor/*.js"], ignores: ["**/editor.js"], languageOptions: { globals: globals.nodeBuiltin } },
  { files: ["examples/editor/editor.js"], languageOptions: { globals: globals.browser } },
  { files: ["examples/node/*.js"], languageOptions: { globals: globals.nodeBuiltin } },
  { files: ["examples/*/*.js"], rules: { "max-lines": ["error", 400], "max-lines-per-function": ["error", 70] } },
  {
    files: ["crates/server/console/*.js"],
    languageOptions: { sourceType: "module", globals: { ...globals.browser, uPlot: "readonly" } },
    rules: {
      "max-lines": ["error", 400],
      "max-lines-per-function": ["error", 70],
      // Keys and names must stay text, so the console never parses a string as HTML.
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "write"].map((property) => ({ property })),
      ],
    },
  },
];
