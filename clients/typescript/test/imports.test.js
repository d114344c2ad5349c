import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { test } from 'node:test';

// Read the sources, because the compiler erases type imports.
const src = new URL('../src/', import.meta.url);

function importsOf(file) {
  const matches = readFileSync(new URL(file, src), 'utf8').matchAll(
    /\b(?:from|import)[\s(]*['"]\.\/(.+?)\.js['"]/g,
  );
  return [...matches].map(([, name]) => `${name}.ts`);
}

test('sources have no import cycle, including type imports', () => {
  const visited = new Set();
  const visit = (file, path) => {
    assert.ok(!path.includes(file), `import cycle: ${[...path, file].join(' -> ')}`);
    if (!visited.has(file)) {
      visited.add(file);
      importsOf(file).forEach((imported) => visit(imported, [...path, file]));
    }
  };
  visit('index.ts', []);
  assert.deepEqual(
    [...visited].sort(),
    readdirSync(src)
      .filter((file) => file.endsWith('.ts'))
      .sort(),
  );
});
