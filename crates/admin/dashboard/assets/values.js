// Values as people type them, and as a shell takes them.

import { session } from "./api.js";
import { count, sum } from "./format.js";

const TIME_UNITS = [
  ["w", 604_800, "week"],
  ["d", 86_400, "day"],
  ["h", 3600, "hour"],
  ["m", 60, "minute"],
  ["s", 1, "second"],
];

/** Like the commands, it counts in powers of 1024. Other dashboards count in GiB, so `10` is unlikely to mean ten bytes. */
export function parseSize(text) {
  const [, digits, unit] = text.match(/^(\d+(?:\.\d+)?)\s*(?:([KMGTP])(?:i?B?)|B)?$/i) ?? [];
  if (!digits) throw new Error(`\`${text}\` is not a size. Write it like 512M, 10G or 1.5T.`);
  if (!unit && digits > 0 && digits < 2 ** 16) throw new Error(`\`${text}\` needs a unit, such as \`${digits}M\` or \`${digits}G\`.`);
  const size = Math.round(digits * 1024 ** (unit ? "KMGTP".indexOf(unit.toUpperCase()) + 1 : 0));
  if (size > 2 ** 50) throw new Error(`\`${text}\` is more than the largest size, 1P.`);
  return size;
}

/** The shortest text from which `parseSize` gets exactly this size. */
export function sizeText(size) {
  const power = [4, 3, 2, 1].find(power => size % 1024 ** power === 0);
  return size && power ? `${size / 1024 ** power}${"KMGT"[power - 1]}` : String(size);
}

export function parseCount(text) {
  if (!/^\d+$/.test(text)) throw new Error(`\`${text}\` is not a whole number. Write only digits.`);
  return Number(text);
}

export const parseList = (text = "") => text.split(/[\s,]+/).filter(Boolean);

const unitOf = length => TIME_UNITS.find(([, size]) => length % size === 0);
export const intervalText = length => `${length / unitOf(length)[1]}${unitOf(length)[0]}`;
export const parseInterval = text =>
  sum([...text.matchAll(/(\d+)([wdhms])/g)], ([, n, unit]) => n * TIME_UNITS.find(([name]) => name === unit)[1]);
export const every = length => `Every ${count(length / unitOf(length)[1], unitOf(length)[2]).replace(/^1 /, "")}`;

/** A field with the usual intervals, and with the present one. */
export function intervalField(usual, value) {
  const all = [...new Set([...usual, value])].sort((a, b) => parseInterval(a) - parseInterval(b));
  return { name: "interval", label: "Interval", value, choices: all.map(text => [text, every(parseInterval(text))]) };
}

export const quote = word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

/** The words for an option, or none if it has no value. A list repeats the option. */
export const option = (name, value) =>
  value === true
    ? name
    : [value]
        .flat()
        .filter(item => item || item === 0)
        .map(item => [name, item]);

/** `name` is the subcommand, which may have several words. */
export function commandLine([name, ...rest]) {
  const words = rest.flat(Infinity).filter(word => word != null && word !== false);
  return ["pstorage -c", quote(session.cluster), name, ...words.map(String).map(quote)].join(" ");
}

/** A `PUT` would replace what has this name, which a dialog that adds something must not do. */
export function requireNew(name, existing) {
  if (existing.some(item => item.name === name)) throw new Error(`The name \`${name}\` is taken.`);
  return name;
}
