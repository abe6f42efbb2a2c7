// The rules for all JavaScript of the project. `scripts/test linters` applies them.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.nodeBuiltin } },
  { files: ["src/clients/http/assets/*.js", "tests/browser/*.js"], languageOptions: { globals: globals.browser } },
  // A script whose name has no extension is a CommonJS module, too.
  { files: ["**/*.cjs", "**/!(*.*)"], languageOptions: { globals: globals.node } },
];
