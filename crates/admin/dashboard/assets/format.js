// Numbers, times and names as the pages show them.

export const UNKNOWN = "–";
export const number = n => Math.round(n).toLocaleString("en");
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? "" : "s"}`;
export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
/** Capitalises an ordinary first word, but not a name such as `iSCSI`, `vm1` or `db:`. */
export const sentence = text => text.replace(/^[a-z](?=[a-z-]*(?:[ ,.]|$))/, letter => letter.toUpperCase());
export const short = n => String(Number(n.toFixed(n >= 100 ? 0 : n >= 10 ? 1 : 2)));

export function bytes(n) {
  const power = Math.min(Math.max(Math.floor(Math.log2(Math.abs(n)) / 10), 0), 6);
  return `${short(n / 1024 ** power)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export const latency = seconds => (seconds >= 1 ? `${short(seconds)}\u00a0s` : `${short(seconds * 1000)}\u00a0ms`);

export function duration(seconds) {
  const [size, unit] = [
    [86_400, "day"],
    [3600, "hour"],
    [60, "minute"],
  ].find(([size]) => seconds >= 1.5 * size) ?? [1, "second"];
  return count(Math.round(seconds / size), unit);
}

/** In UTC, like the command line and the logs. */
export const utc = seconds => new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", " ");

/** The figures of a `load` object. The latency is null without operations. */
export function rates(load) {
  const seconds = Math.max(load.seconds, 1);
  const operations = load.reads + load.writes + load.flushes;
  return {
    iops: (load.reads + load.writes) / seconds,
    throughput: (load.read_bytes + load.write_bytes) / seconds,
    latency: operations ? load.total_latency_us / operations / 1e6 : null,
  };
}

/** The REST API has RFC 3339 times, the commands' JSON has them without a zone, and the summaries have seconds. */
export const seconds = time => (typeof time === "number" ? time : Date.parse(time.replace(" ", "T").replace(/Z?$/, "Z")) / 1000);

const ZONE_KEY = "pstorage-zone";
export const showsLocalTime = () => localStorage.getItem(ZONE_KEY) === "local";
export const toggleZone = () => localStorage.setItem(ZONE_KEY, showsLocalTime() ? "utc" : "local");
/** In seconds ahead of UTC. It depends on the time because of daylight saving. */
const zoneOffset = time => (showsLocalTime() ? -60 * new Date(seconds(time) * 1000).getTimezoneOffset() : 0);

/** Such as `UTC` or `UTC+02:00`. */
export function zoneName(time) {
  const offset = zoneOffset(time);
  return offset === 0 ? "UTC" : `UTC${offset < 0 ? "-" : "+"}${utc(Math.abs(offset)).slice(11, 16)}`;
}

/** The date and time in the zone that the user has chosen. */
export const wallClock = time => utc(seconds(time) + zoneOffset(time));
export const dateTime = time => `${wallClock(time)} ${zoneName(time)}`;

export const namesOf = items => items.map(item => item.name);
/** Names the first few items of a list that may be long. */
export const some = (names, max = 5) =>
  names.slice(0, max).join(", ") + (names.length > max ? ` and ${number(names.length - max)} more` : "");

export const matches = (text, search) => text.toLowerCase().includes(search.trim().toLowerCase());
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;
