module.exports = [
  require("@eslint/js").configs.recommended,
  { files: ["**/*.js"], languageOptions: { sourceType: "commonjs" } },
  {
    files: ["kvd/src/http/page/*.js"],
    languageOptions: { sourceType: "module" },
    // tsc checks names against the browser's globals.
    rules: { "no-undef": "off" },
  },
];
