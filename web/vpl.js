// Syntax highlighting and completion for VPL programs.
import { html, raw } from './dom.js';
const TOKEN = new RegExp(
  [
    /(#[^\n]*|\/\*[\s\S]*?\*\/)/,
    /("(?:[^"\\]|\\[\s\S])*"?)/,
    /(0[xX][\dA-Fa-f]+\b|\d+(?:\.\d+)?(?:ns|us|ms|[smhd])?\b)/,
    /([A-Za-z_]\w*)/,
    /(\s+)/,
    /([\s\S])/,
  ]
    .map(part => part.source)
    .join('|'),
  'g',
);
const KEYWORD = new RegExp(
  '^(stream|event|connector|type|let|const|var|fn|pattern|table|import|' +
    'and|or|not|in|is|if|then|else|true|false|null|return|for|while|emit|extends)$',
);

export function highlight(text) {
  let out = '',
    before = '';
  for (const [token, comment, string, number, word] of text.matchAll(TOKEN)) {
    const kind = comment
      ? 'c'
      : string
        ? 's'
        : number
          ? 'n'
          : !word
            ? ''
            : before === '.'
              ? 'o'
              : KEYWORD.test(word)
                ? 'k'
                : /^[A-Z]/.test(word)
                  ? 't'
                  : '';
    out += kind ? html`<b class="${kind}">${token}</b>`.text : html`${token}`.text;
    if (token.trim()) before = token;
  }
  return raw(out);
}

export const OPERATORS =
  `from where to emit select window aggregate partition_by distinct changed debounce throttle alarm
  delay limit lookup on within strict once not tap print log process unnest`.split(/\s+/);

// Returns completions as [word, text to insert]. It suggests operators after a dot, and connectors after ".from(" or
// ".to(". There are no suggestions in strings, in comments or in the middle of a word.
export function completions(text, at, connectors) {
  const line = text.slice(text.lastIndexOf('\n', at - 1) + 1, at),
    [, comment, string] = [...line.matchAll(TOKEN)].at(-1) || [];
  if (comment || string || /\w/.test(text[at] || '')) return [];
  const operator = line.match(/(?:^\s*|\)|\b[A-Z]\w*)\.(\w*)$/),
    connector = line.match(/\.(?:from|to)\(\s*(\w*)$/),
    prefix = (operator || connector)?.[1];
  const names = () => [...[...text.matchAll(/^connector\s+(\w+)/gm)].map(m => m[1]), ...connectors.map(c => c.name)];
  const words = operator ? OPERATORS : connector ? [...new Set(names())] : [],
    end = operator && text[at] !== '(' ? '(' : '';
  return words
    .filter(word => word.startsWith(prefix) && word + end !== prefix)
    .slice(0, 8)
    .map(word => [word, word.slice(prefix.length) + end]);
}
