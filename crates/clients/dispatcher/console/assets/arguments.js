// Parses the text fields of the submit form.

/**
 * Splits arguments at white space outside of quotes. A backslash is an ordinary character, as in paths and patterns.
 * @param {string} text
 * @returns {string[]}
 */
export function splitArguments(text) {
  const words = text.match(/(?:"[^"]*"|'[^']*'|[^\s"']|["'][^]*)+/g) ?? [];
  return words.map((word) =>
    word.replace(/"([^"]*)"|'([^']*)'|(["'“”‘’])/g, (_, double, single, stray) => {
      if (!stray) return double ?? single;
      throw new Error(
        `"'`.includes(stray)
          ? `Arguments: the quote ${stray} is not closed. To pass it to the job, put the other kind of quotes around it.`
          : `Arguments: ${stray} is a typographic quote. Replace it with ", or put " around it to pass it to the job.`,
      );
    }),
  );
}

/**
 * Parses lines of KEY=VALUE.
 * @param {string} field The field's name in errors.
 * @param {string} text
 * @returns {Record<string, string>}
 */
export function parsePairs(field, text) {
  /** @type {Map<string, string>} */
  const pairs = new Map();
  for (const line of text.split(/[\r\n]+/).filter((line) => line.trim())) {
    const at = line.indexOf("=");
    const key = line.slice(0, Math.max(at, 0)).trim();
    if (!key) throw new Error(`${field}: expected KEY=VALUE on each line, found "${line.trim()}".`);
    if (pairs.has(key)) throw new Error(`${field}: "${key}" is set twice.`);
    pairs.set(key, line.slice(at + 1).trim());
  }
  return Object.fromEntries(pairs);
}
