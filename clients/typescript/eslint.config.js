import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import ts from "typescript-eslint";

const allowForKnownSafeCalls = [
  { from: "package", package: "node:test", name: ["describe", "it"] },
];

export default defineConfig({ ignores: ["build", "dist"] }, js.configs.recommended, {
  files: ["**/*.ts"],
  extends: [ts.configs.recommendedTypeChecked],
  languageOptions: { parserOptions: { project: true } },
  rules: {
    curly: ["error", "multi-line"],
    "@typescript-eslint/no-floating-promises": ["error", { allowForKnownSafeCalls }],
    "@typescript-eslint/no-non-null-assertion": "error",
  },
});
