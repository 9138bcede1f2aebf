// ESLint's recommended rules for these tests and for the console's script. Paths begin at the root of the tree.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["server/**/*.js"], languageOptions: { sourceType: "script", globals: globals.browser } },
  { files: ["tests/**/*.js"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
