const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  // This file predates the linter. Do not add to the list.
  { ignores: ["clients/applications.js"] },
  js.configs.recommended,
  { languageOptions: { sourceType: "commonjs", globals: globals.node } },
];
