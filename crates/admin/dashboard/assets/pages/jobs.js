// The page of the background jobs and of scrubbing.

import { operatorButton } from "../actions.js";
import { path } from "../api.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, count, duration, number } from "../format.js";
import { badge, bar, card, note, table } from "../ui.js";
import { scrubClusterButton } from "./scrubs.js";

const JOBS = {
  replicate: "Rebuilds missing replicas",
  release: "Drains servers that are being removed",
  relocate: "Moves replicas to their tier or failure domain",
  balance: "Evens out the use of space",
  trim: "Removes surplus replicas",
  scrub: "Verifies checksums on request",
};

export const isOpen = job => job.replicas > 0 || job.bytes > 0;

function jobState(job, isCounting) {
  if (job.paused) return badge("warn", "Paused");
  if (job.stuck > 0) return [badge("bad", "Stuck"), note(`no server for ${count(job.stuck, "replica")}`)];
  return isOpen(job) ? badge("info", "Running") : badge("idle", isCounting ? "Counting" : "Idle");
}

export function jobProgress(job) {
  if (!isOpen(job)) return UNKNOWN;
  const left = job.eta === null || job.paused || job.stuck > 0 ? "" : `, about ${duration(job.eta)}`;
  return [bar([["info", job.done / 1000]]), note(`${Math.floor(job.done / 10)} % done, ${bytes(job.bytes)} left${left}`)];
}

function pauseButton({ job, paused }) {
  const verb = paused ? "Resume" : "Pause";
  return operatorButton(verb, job, () => ({
    title: `${verb} the job ${job}`,
    text: !paused && "It starts no new work until you resume it.",
    verb,
    request: () => [paused ? "DELETE" : "PUT", path`jobs/${job}/pause`],
    command: () => ["jobs", verb.toLowerCase(), job],
    done: `The job ${job} is ${paused ? "no longer " : ""}paused.`,
  }));
}

function erasureCoding({ converting, paused, rebuilding, shards_to_rebuild: left, stuck }) {
  const activity = isBusy => (isBusy ? badge("info", "Running") : badge("idle", "Idle"));
  const rows = [
    {
      job: [h("b", "encode"), note("Converts quiet chunks to shards, or back")],
      state: paused ? badge("warn", "Paused") : activity(converting > 0),
      progress: converting > 0 ? `${count(converting, "chunk")} under way` : UNKNOWN,
      button: pauseButton({ job: "encode", paused }),
    },
    {
      job: [h("b", "shards"), note("Rebuilt and moved by the jobs above")],
      state: stuck > 0 ? [badge("bad", "Stuck"), note(`no server for ${count(stuck, "shard")}`)] : activity(left + rebuilding > 0),
      progress: left + rebuilding > 0 ? `${count(Math.max(left, rebuilding), "shard")} left, ${number(rebuilding)} under way` : UNKNOWN,
    },
  ];
  const columns = [
    ["Job", row => row.job],
    ["State", row => row.state, ".state"],
    ["Progress", row => row.progress, ".wide"],
    ["", row => row.button, ".actions"],
  ];
  return card("Erasure coding", null, table("Erasure coding", columns, rows));
}

export const jobsPage = {
  title: "Background jobs",
  label: "Jobs",
  needsLeader: true,
  draw({ report, erasure_coding: coding }) {
    const all = Object.keys(JOBS).map(name => report.jobs.find(job => job.job === name) ?? { job: name });
    const columns = [
      ["Job", ({ job }) => [h("b", job), note(JOBS[job])]],
      ["State", job => jobState(job, report.recount_pending), ".state"],
      ["Progress", jobProgress, ".wide"],
      ["Rate", job => (isOpen(job) ? `${bytes(job.rate)}/s` : UNKNOWN), ".number"],
      ["", pauseButton, ".actions"],
    ];
    const figure = value => server => (server.alive ? value(server.integrity) : UNKNOWN);
    const scrubColumns = [
      ["Chunk server", server => [h("b", server.id), note(server.host)]],
      ["Current pass", figure(scrub => [bar([["info", scrub.done / 1000]]), note(`${scrub.done / 10} % done`)]), ".wide"],
      ["Passes", figure(scrub => number(scrub.passes)), ".number"],
      ["Corrupt blocks", figure(scrub => number(scrub.corrupt + scrub.rewritten)), ".number"],
      ["Not yet repaired", figure(scrub => number(scrub.pending)), ".number"],
      ["Lost", figure(scrub => number(scrub.lost)), ".number"],
    ];
    const limit = report.rate_limit !== null && note(`limited to ${bytes(report.rate_limit)}/s while clients are active`);
    return [
      card("Jobs", limit, table("Jobs", columns, all)),
      coding && erasureCoding(coding),
      card("Scrubbing", scrubClusterButton(), table("Scrubbing", scrubColumns, report.cs, "There are no chunk servers.")),
    ];
  },
};
