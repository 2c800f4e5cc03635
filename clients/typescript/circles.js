// Fails if the files of src/ import each other in a circle. Imports of types count too.
import console from "node:console";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import ts from "typescript";

function importsOf(file) {
  const { importedFiles } = ts.preProcessFile(readFileSync(file, "utf8"));
  return importedFiles
    .filter(({ fileName }) => fileName.startsWith("."))
    .map(({ fileName }) => join(dirname(file), fileName.replace(/\.js$/, ".ts")));
}

const checked = new Set();

function visit(file, importers) {
  if (importers.includes(file)) {
    const circle = [...importers.slice(importers.indexOf(file)), file];
    console.error(`these files import each other: ${circle.join(" -> ")}`);
    process.exitCode = 1;
  } else if (!checked.has(file)) {
    for (const imported of importsOf(file)) visit(imported, [...importers, file]);
    checked.add(file);
  }
}

for (const name of readdirSync("src", { recursive: true })) {
  if (name.endsWith(".ts")) visit(join("src", name), []);
}
