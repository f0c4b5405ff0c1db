"use strict";
{
// Everything that comes from the cluster enters as text (textContent), never as markup.
const PAGE = matchMedia("(max-width: 44rem)").matches ? 12 : 25, MORE = 100, QUAY_FROM = 13, SILENCE_MS = 5000, RETRY_MS = [500, 1000, 2000, 5000], NOTICE_MS = 60000;
const WHOLE_SCALE_FROM = .1;  // Below this share of capacity, bars would be too short to compare.
const POOLS_SHOWN = 6, MAX_LISTED_LETTERS = 40;
const FIGURES_PX = 640, LETTER_PX = 8.5;  // What a node's row needs beside its name, and for each letter of that.
const $ = id => document.getElementById(id);
const whole = new Intl.NumberFormat("en", {maximumFractionDigits: 0}), tenths = new Intl.NumberFormat("en", {maximumFractionDigits: 1});
const thousandths = new Intl.NumberFormat("en", {maximumFractionDigits: 3});
const byName = new Intl.Collator("en", {numeric: true}).compare;
const cores = m => (m < 1000 ? thousandths : tenths).format(m / 1000), totalCores = m => m < 100000 ? cores(m) : whole.format(m / 1000);
const percent = x => x > 0 && x < .0005 ? "< 0.1 %" : (x < .0995 ? tenths : whole).format(100 * x) + " %";
const clock = date => date.toLocaleTimeString("en-GB");
const STATES = Object.assign(Object.create(null), {Schedulable: ["open", ""], NoReport: ["no report", "warn"], Stale: ["stale report", "warn"], NodeNotReady: ["not ready", "bad"], Cordoned: ["cordoned", "warn"], Tainted: ["tainted", "warn"], Full: ["full", "warn"], Disabled: ["disabled", "warn"], StartsFailing: ["starts fail", "bad"]});
const OPEN = new Set(["Schedulable", "NoReport", "Stale"]);
let scoring = false;  // the page of `sandberth scores` counts Pods
const program = () => scoring ? "The scheduler extender" : "The operator", verb = () => scoring ? "bound" : "created";

function put(element, text) { if (element.textContent !== text) element.textContent = text; }
function make(tag, className, text) { const e = document.createElement(tag); if (className) e.className = className; if (text !== undefined) e.textContent = text; return e; }
const LIST_ITEM = /((?<=^|, ).+?(?:,(?= )|$))/, COUNTED_REASON = /((?<=^| )\d[\d,]* [A-Z]\w+,?)/;
// Like `put`, but keeps each match on one line. A count at the end of a line would seem to belong to the reason before it.
function putTogether(element, text, pattern) {
  if (element.textContent !== text) element.replaceChildren(...text.split(pattern).map((part, i) => i % 2 ? make("span", "together", part) : part));
  return element;
}
// A browser does not break a line after a dot, so it would break a long host name in the middle of a word.
function nameCell(tag, name) { const e = make(tag, "name"); e.append(...name.split(/(?<=\.)/).flatMap((part, i) => i ? [make("wbr"), part] : [part])); return e; }
function duration(s) { return s < 90 ? `${Math.round(s)} s` : s < 5400 ? `${Math.round(s / 60)} min` : s < 129600 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} d`; }
function plural(n, one, many = one + "s") { return `${whole.format(n)} ${n === 1 ? one : many}`; }
function nice(x) { const e = 10 ** Math.floor(Math.log10(x)); return [1, 2, 2.5, 5, 10].find(step => step * e >= x * .9999) * e; }

// --- nodes ---
let nodes = [], limit = PAGE;
const rows = new Map();
const sumOfNodes = field => nodes.reduce((sum, n) => sum + n[field], 0);
function read(table) {
  return table.rows.map(values => {
    const n = Object.fromEntries(table.fields.map((field, i) => [field, values[i]]));
    n.limit = n.cpu * n.overcommit_percent / 100; n.held = n.confirmed + n.unconfirmed;  // A create in progress may still be refused.
    n.share = n.limit ? n.held / n.limit : 0;
    n.open = n.dedicated || OPEN.has(n.schedulable);
    [n.state, n.tone] = STATES[n.schedulable] || [n.schedulable, "warn"];
    if (n.for_system && n.schedulable === "Tainted") n.tone = "";
    if (n.dedicated) [n.state, n.tone] = ["dedicated", ""];
    if (n.open && n.fresh !== "Reported") [n.state, n.tone] = STATES[n.fresh] || STATES.Stale;
    return n;
  });
}
const ORDERS = {
  name: (a, b) => 0, full: (a, b) => b.share - a.share, empty: (a, b) => a.share - b.share,
  report: (a, b) => (b.report_age_seconds ?? Infinity) - (a.report_age_seconds ?? Infinity) || 0, state: (a, b) => (a.tone === "") - (b.tone === "") || a.open - b.open || byName(a.state, b.state),
};
function scaleEnd(list) {
  if ($("scale").value === "whole") return 1;
  const most = list.reduce((m, n) => n.limit ? Math.max(m, Math.max(n.held + n.in_progress, n.reported || 0, n.used || 0) / n.limit) : m, 0);
  if ($("scale").value === "auto" && most >= WHOLE_SCALE_FROM) return 1;
  return most > 0 ? nice(most) : 1;
}
function scaleText(end) { return `${Number((100 * end).toPrecision(3))} %`; }
function addRow(name) {
  const tr = make("tr"); tr.setAttribute("role", "row");
  const th = nameCell("th", name); th.scope = "row"; th.setAttribute("role", "rowheader");
  const load = make("td", "load"), bar = make("div", "bar"); bar.setAttribute("role", "img");
  const parts = ["confirmed", "unconfirmed", "progress", "used", "reported"].map(part => bar.appendChild(make("i", part)));
  load.append(bar);
  const cells = ["CPU held", "CPU used", "Memory reserved", "Memory used", scoring ? "Pods" : "Sandboxes", "Report age"].map(label => { const td = make("td", "number"); td.dataset.label = label; return td; });
  const state = make("td", "state"), tag = state.appendChild(make("span", "tag"));
  tr.append(th, load, ...cells, state);
  for (const td of tr.querySelectorAll("td")) td.setAttribute("role", "cell");
  const row = {tr, bar, parts, cells, tag, drawn: ""};
  rows.set(name, row);
  return row;
}
function fill(row, n, end) {
  put(row.cells[5], n.report_age_seconds === null ? "none" : duration(n.report_age_seconds));
  const drawn = JSON.stringify([n, end], (key, value) => key === "report_age_seconds" ? 0 : value);
  if (drawn === row.drawn) return;
  row.drawn = drawn;
  const at = m => `${n.limit ? Math.min(100, Math.max(0, 100 * m / n.limit / end)) : 0}%`;
  let left = 0;
  [n.confirmed, n.unconfirmed, n.in_progress].forEach((m, i) => { row.parts[i].style.left = at(left); row.parts[i].style.width = at(m); left += m; });
  row.parts[3].style.width = at(n.used || 0);
  row.parts[4].style.left = `calc(${at(n.reported || 0)} - ${n.reported ? 2 : 0}px)`; row.parts[4].hidden = n.reported === null;
  row.bar.setAttribute("aria-label", `${percent(n.share)} of ${cores(n.limit)} CPU: ${cores(n.confirmed)} confirmed, ${cores(n.unconfirmed)} created since, ${cores(n.in_progress)} being ${verb()}; ` + (n.reported === null ? "no report" : `the report says ${cores(n.reported)}`));
  put(row.cells[0], `${cores(n.held)} / ${cores(n.limit)}`);
  put(row.cells[1], n.used === null ? "–" : cores(n.used));
  put(row.cells[2], n.memory ? percent(n.memory_held / n.memory) : "–");
  put(row.cells[3], n.memory && n.memory_used !== null ? percent(n.memory_used / n.memory) : "–");
  put(row.cells[4], scoring ? whole.format(n.pods) : whole.format(n.sandboxes) + (n.warm ? ` + ${whole.format(n.warm)} warm` : ""));
  row.tag.title = n.message;
  put(row.tag, n.state); row.tag.dataset.tone = n.tone; row.tr.classList.toggle("shut", !n.open);
}
function fitNodes() {
  const letters = nodes.reduce((most, n) => Math.max(most, n.name.length), 0);
  $("nodes").classList.toggle("stacked", $("controls").clientWidth < FIGURES_PX + LETTER_PX * letters);
}
function drawNodes() {
  fitNodes();
  const words = $("find").value.trim().toLowerCase();
  const found = nodes.filter(n => !words || n.name.toLowerCase().includes(words) || n.state.includes(words)).sort(ORDERS[$("order").value]);
  const shown = found.slice(0, limit), end = scaleEnd(nodes), body = $("rows");
  const gone = new Set(rows.keys());
  shown.forEach((n, i) => {
    const row = rows.get(n.name) || addRow(n.name);
    gone.delete(n.name); fill(row, n, end);
    if (body.children[i] !== row.tr) body.insertBefore(row.tr, body.children[i] || null);
  });
  for (const name of gone) { rows.get(name).tr.remove(); rows.delete(name); }
  $("table").hidden = !shown.length; $("no-nodes").hidden = shown.length > 0;
  put($("no-nodes"), nodes.length ? "No node has that in its name or state." : "The cluster has no nodes.");
  put($("end"), scaleText(end));
  put($("track"), `${end === 1 ? "" : `${scaleText(end)} of `}capacity, with overcommit`);
  put($("zoom"), end < 1 ? `Zoomed in: a full bar is ${scaleText(end)}` : "");
  put($("shown"), found.length === nodes.length && shown.length === found.length ? "" : `${whole.format(shown.length)} of ${whole.format(nodes.length)} shown`);
  $("more").hidden = shown.length === found.length; put($("more"), `Show ${Math.min(MORE, found.length - shown.length)} more`);
  drawQuay(end);
}
function drawQuay(end) {
  $("quay").hidden = nodes.length < QUAY_FROM;
  if ($("quay").hidden) return;
  const width = 1000 / nodes.length, gap = Math.min(width * .2, 3), paths = ["", "", ""];
  nodes.forEach((n, i) => {
    let y = 100;
    [n.confirmed, n.unconfirmed, n.in_progress].forEach((m, k) => {
      const height = n.limit ? Math.min(y, 100 * m / n.limit / end) : 0; y -= height;
      if (height > 0) paths[k] += `M${(i * width).toFixed(2)} ${y.toFixed(2)}h${(width - gap).toFixed(2)}v${height.toFixed(2)}h-${(width - gap).toFixed(2)}z`;
    });
  });
  [...$("skyline").children].forEach((path, k) => path.setAttribute("d", paths[k]));
  const fullest = nodes.reduce((a, b) => b.share > a.share ? b : a), emptiest = nodes.reduce((a, b) => b.share < a.share ? b : a);
  const text = `All ${whole.format(nodes.length)} nodes by name; the top is ${scaleText(end)} of capacity. Fullest: ${fullest.name}, ${percent(fullest.share)}. Emptiest: ${emptiest.name}, ${percent(emptiest.share)}.`;
  $("skyline").setAttribute("aria-label", text); put($("skyline-text"), text);
}

// --- pools ---
let allPools = [], poolLimit = POOLS_SHOWN;
function drawPools() {
  const pools = [...allPools].sort((a, b) => b.hasProblem - a.hasProblem).slice(0, poolLimit);
  $("more-pools").hidden = pools.length === allPools.length;
  put($("more-pools"), `Show all ${whole.format(allPools.length)} pools`);
  const body = $("pool-rows");
  $("pools").hidden = !pools.length;
  put($("warm"), `${plural(sumOfNodes("warm"), "warm Pod")} with ${cores(sumOfNodes("warm_cpu"))} CPU`);
  while (body.rows.length > pools.length) body.deleteRow(-1);
  pools.forEach((p, i) => {
    const tr = body.rows[i] || body.insertRow();
    const counts = [p.desired, p.ready, p.starting, p.used, p.hits, p.misses].map(n => n === null ? "–" : whole.format(n));
    if (!tr.cells.length) tr.append(make("td", "name"), ...counts.map(() => make("td", "number")), make("td", "tag"));
    [`${p.namespace}/${p.name}`, ...counts, p.reason ?? "–"].forEach((text, k) => put(tr.cells[k], text));
    for (const cell of tr.cells) cell.dataset.label = body.parentElement.rows[0].cells[cell.cellIndex].textContent;
    tr.lastChild.dataset.tone = p.hasProblem ? "warn" : "";
  });
}

// --- spread ---
function drawSpread(spread) {
  const values = spread.history, known = values.filter(v => v !== null), most = known.length ? Math.max(...known) : 0, end = most > 0 ? Math.max(.1, nice(most)) : .1;
  const span = Math.max(60, values.length - 1), x = i => +(360 * (1 - (values.length - 1 - i) / span)).toFixed(2), y = v => 100 - 100 * v / end;
  let line = "", area = "", begin = null;
  const close = i => { if (begin !== null) area += `V100H${x(begin)}Z`; begin = null; };
  values.forEach((v, i) => {
    if (v === null) { close(i); return; }
    if (begin === null) { begin = i; line += `M${x(i)} ${y(v).toFixed(2)}h.01`; area += `M${x(i)} ${y(v).toFixed(2)}`; }
    else { line += `L${x(i)} ${y(v).toFixed(2)}`; area += `L${x(i)} ${y(v).toFixed(2)}`; }
  });
  close();
  const [areaPath, linePath] = $("curve").children; areaPath.setAttribute("d", area); linePath.setAttribute("d", line);
  put($("top"), end.toFixed(2)); put($("since"), `${duration(span * spread.intervalSeconds)} ago`);
  $("curve").setAttribute("aria-label", known.length ? `CV over the last ${duration(values.length * spread.intervalSeconds)}: now ${spread.cv === null ? "none" : spread.cv.toFixed(3)}, at most ${most.toFixed(3)}` : "No figures yet");
}

// --- decisions ---
let latest = [], life = "";
function entry(p) {
  const li = make("li"), details = make("details"), summary = make("summary");
  const what = make("span", "what"); what.append(make("span", "", `${p.namespace}/`), make("b", "", p.name));
  summary.append(what, make("span", "quiet", p.decidedAt ? clock(new Date(p.decidedAt)) : ""));
  const passed = Object.entries(p.rejected);
  const outcome = p.node === null ? `no node: ${countsText(passed) || "there is none"}` : `${p.pool ? "warm, " : ""}${scoring ? "recommended" : "to"} ${p.node}, score ${p.score.toFixed(4)}, best of ${p.sampled}`;
  summary.append(putTogether(make("span", "more"), outcome, COUNTED_REASON));
  const body = make("div");
  body.append(putTogether(make("p"), p.message, COUNTED_REASON));
  if (p.candidates.length) {
    const table = make("table"), head = table.createTHead().insertRow(), rest = table.createTBody();
    ["Candidate", "Score", "Accounted CPU", `Being ${verb()}`, "Report age"].forEach((text, i) => { const th = make("th", i ? "number" : "", text); th.scope = "col"; head.append(th); });
    for (const [node, score, accounted, progress, age] of p.candidates) {
      const tr = rest.insertRow(); if (node === p.node) tr.className = "chosen";
      [node, score.toFixed(4), accounted, whole.format(progress), age === null ? "none" : duration(age)].forEach((text, i) => tr.append(i ? make("td", "number", text) : nameCell("td", text)));
    }
    body.append(table);
  }
  if (passed.length && p.node !== null) body.append(putTogether(make("p", "quiet"), `Passed over: ${countsText(passed)}`, COUNTED_REASON));
  if (!scoring) body.append(make("p", "quiet", `Attempt ${p.attempt}, ${p.view} mode`));
  details.append(summary, body); li.append(details); li.dataset.number = p.number;
  return li;
}
function drawEntries(force) {
  const list = $("entries"), first = Number(list.firstElementChild?.dataset.number || 0);
  const newer = latest.filter(p => p.number > first);
  const held = !force && list.firstElementChild && (list.querySelector("details[open]") || list.contains(document.activeElement));
  $("newer").hidden = !held || !newer.length; put($("newer"), `Show ${newer.length} newer`);
  $("no-entries").hidden = latest.length > 0; $("older").hidden = list.classList.contains("all") || latest.length <= 8; put($("older"), `Show ${latest.length - 8} older`);
  if (held) return;
  list.prepend(...newer.map(entry));
  while (list.children.length > latest.length) list.lastElementChild.remove();
}
$("newer").addEventListener("click", () => { for (const d of $("entries").querySelectorAll("details[open]")) d.open = false; drawEntries(true); $("entries").querySelector("summary")?.focus(); });

$("older").addEventListener("click", () => { $("entries").classList.add("all"); drawEntries(); $("entries").children[8]?.querySelector("summary").focus(); });

// --- flags, figures ---
function drawFlags(flags, view) {
  const key = JSON.stringify(flags);
  put($("view"), `The score uses the ${view} mode`);
  if ($("flag-rows").dataset.key === key) return;
  $("flag-rows").dataset.key = key;
  $("flag-rows").replaceChildren(...flags.map(flag => {
    const tr = make("tr"); tr.setAttribute("role", "row");
    const th = make("th"); th.scope = "row"; th.setAttribute("role", "rowheader"); th.append(make("code", "", flag.key));
    const meaning = flag.reason ? `${flag.meaning} (inactive: ${flag.reason})` : flag.meaning;
    const cells = [make("td", flag.value === flag.default ? "" : "changed"), make("td", "quiet"), make("td", "quiet", meaning)];
    cells[0].append(make("code", "", flag.value)); cells[1].append(make("code", "", flag.default));
    for (const td of cells) td.setAttribute("role", "cell");
    tr.append(th, ...cells); return tr;
  }));
}
function figure(id, number, small) { const e = $(id), text = number + small; if (e.textContent === text) return; e.replaceChildren(number, make("small", "", small)); }
function drawPodFigures(pods) {
  for (const e of document.querySelectorAll("[data-scoring]")) put(e.lastChild, e.dataset.scoring);
  for (const n of nodes) n.pods = pods.byNode[n.name];
  put($("sandboxes"), whole.format(sumOfNodes("pods"))); put($("starting"), `${whole.format(pods.inProgress)} being bound`);
  put($("waiting"), whole.format(latest[0]?.number ?? 0)); put($("waiting-note"), "since this process started");
}
function countsText(counts) {
  return [...counts].map(([what, count]) => `${whole.format(count)} ${what}`).join(", ");
}
function drawSentences(list, sentences) {
  while (list.children.length > sentences.length) list.lastElementChild.remove();
  sentences.forEach((text, i) => putTogether(list.children[i] || list.appendChild(make("li")), text, COUNTED_REASON));
}
function drawProblems({problems, furtherWaits}) {
  $("problem-box").hidden = !problems.length; drawSentences($("problems"), problems);
  $("further").hidden = !furtherWaits.length; drawSentences($("further-waits"), furtherWaits);
}
function staleText({count, names}) {
  if (!count) return "none is stale";
  const listed = names.join(", ");
  return listed.length <= MAX_LISTED_LETTERS ? `stale or missing: ${listed}` : `${whole.format(count)} stale or missing`;
}
function drawNodeFigures() {
  figure("open", whole.format(nodes.filter(n => n.open).length), ` of ${whole.format(nodes.length)}`);
  const closed = new Map();
  for (const n of nodes) if (!n.open) closed.set(n.state, (closed.get(n.state) || 0) + 1);
  putTogether($("shut"), countsText(closed) || "none is unschedulable", LIST_ITEM);
}
function drawSandboxFigures(t, waiting) {
  put($("sandboxes"), whole.format(t.sandboxes));
  const details = [`${whole.format(t.starting)} starting`];
  if (t.queued) details.push(`${whole.format(t.queued)} to reconcile`);
  if (t.zombies) details.push(plural(t.zombies, "zombie"));
  if (t.suspended) details.push(`plus ${whole.format(t.suspended)} suspended`);
  putTogether($("starting"), details.join(", "), LIST_ITEM);
  put($("waiting"), whole.format(t.waiting));
  putTogether($("waiting-note"), countsText(Object.entries(waiting)) || "none is waiting", LIST_ITEM);
}
function outageText({cause, ageSeconds}) {
  if (ageSeconds === null) return `${program()} has not read the cluster yet, so nothing is known. Cause: ${cause}`;
  return `${program()} cannot reach the API server, so the data below is ${duration(ageSeconds)} old. Cause: ${cause}`;
}
function recentOutageText({beganAt, endedAt}) {
  const end = clock(new Date(endedAt)), period = beganAt ? `from ${clock(new Date(beganAt))} to ${end}` : `until ${end}`;
  return `${program()} could not reach the API server ${period}. Nodes and their reports may need a minute to catch up.`;
}
function drawHeld() {
  const held = sumOfNodes("held"), all = sumOfNodes("limit"), creating = sumOfNodes("creating");
  put($("held"), totalCores(held)); put($("limit"), all ? `${percent(held / all)} of ${totalCores(all)}` : "");
  put($("creating"), creating ? `Only the bars include ${plural(creating, "Pod")} being ${verb()}` : "");
}
function noDecisionsText({process, totals}) {
  if (process.role === "standby") return "This replica is on standby. Only the leader places Sandboxes.";
  const none = `None since this process started, ${duration(process.upSeconds)} ago.`;
  if (scoring) return `${none} Pods with schedulerName: sandberth show here.`;
  return totals.sandboxes || totals.waiting || totals.suspended ? none : "None yet. Apply a Sandbox, and it shows here.";
}
function drawProcess({role, leader, version, upSeconds}) {
  $("role").hidden = false; $("role").dataset.tone = scoring || role === "leading" ? "good" : "warn";
  put($("role"), scoring ? "Scores for kube-scheduler" : role === "leading" ? "Leader" : role === "starting" ? "Starting" : `Standby; leader: ${leader || "none"}`);
  put($("about"), `Read-only. Sandberth ${version}, up for ${duration(upSeconds)}.`);
}
function draw(s) {
  scoring = s.process.role === "scoring";
  if (s.process.started !== life) { life = s.process.started; $("entries").replaceChildren(); }
  drawProcess(s.process);
  const hasData = "nodes" in s;
  $("main").hidden = !hasData; $("accounting").hidden = !hasData;
  $("main").classList.toggle("away", s.outage !== null);
  $("outage").hidden = !s.outage; put($("outage"), s.outage ? outageText(s.outage) : "");
  $("recent-outage").hidden = !s.recentOutage; put($("recent-outage"), s.recentOutage ? recentOutageText(s.recentOutage) : "");
  if (!s.outage) link("good", "Live"); else link("bad", hasData ? "No API server" : "No data yet");
  document.title = s.outage ? "Sandberth (away)" : "Sandberth";
  if (hasData) drawCluster(s);
}
function drawCluster(s) {
  allPools = s.pools;
  nodes = read(s.nodes).sort((a, b) => byName(a.name, b.name)); latest = s.placements;
  const t = s.totals;
  if (scoring) drawPodFigures(s.pods); else drawSandboxFigures(t, s.waiting);
  drawNodeFigures();
  drawProblems(s);
  put($("no-entries"), noDecisionsText(s));
  figure("reports", whole.format(t.nodes - s.stale.count), ` of ${whole.format(t.nodes)}`);
  put($("stale"), staleText(s.stale));
  drawHeld();
  put($("cv"), s.spread.cv === null ? "–" : s.spread.cv.toFixed(3)); put($("peak"), s.spread.maxOverMean === null ? "no open node is in use" : `fullest: ${s.spread.maxOverMean.toFixed(2)} × mean`);
  put($("accounting"), `${s.view} mode`);
  $("unaccounted").hidden = s.view !== "metrics";
  drawNodes(); drawPools(); drawSpread(s.spread); drawEntries(); drawFlags(s.flags, s.view);
}

// --- the connection ---
// A hidden tab closes its stream, and a sleeping computer loses it. After a longer gap than this between two
// observations, the page does not know when the operator went away or came back.
const MAX_GAP_MS = SILENCE_MS + 2000;
let source = null, heard = 0, tries = 0, retry = 0, noticeEnds = 0;
let answeredAt = 0, dataAt = 0;  // By the wall clock, which also runs during sleep.
let away = null;  // While there is no answer: the times of the first and the last failure.
function link(tone, text) { $("link").dataset.tone = tone; put($("link"), text); }
function notice(tone, text) { $("notice").hidden = !text; $("notice").dataset.tone = tone; put($("notice"), text); }
function awayBeginning() {
  const time = clock(new Date(answeredAt));
  return away.firstFailedAt - answeredAt > MAX_GAP_MS ? `some time after ${time}` : time;
}
function awayEnd(now) {
  const time = clock(new Date(now));
  return now - away.lastFailedAt > MAX_GAP_MS ? `some time before ${time}` : time;
}
function returnText({started, upSeconds}, now) {
  const restarted = life && started !== life;
  if (away) return `${program()} was unreachable from ${awayBeginning()} to ${awayEnd(now)}${restarted ? " and has restarted" : ""}.`;
  return restarted ? `${program()} restarted at ${clock(new Date(now - 1000 * upSeconds))}.` : "";
}
// The age is no part of the notice, because a screen reader would then repeat that every second.
function drawAge() {
  $("outage").hidden = $("main").hidden;
  put($("outage"), `The data below is ${duration(Math.max(0, Date.now() - dataAt) / 1000)} old.`);
}
function connect() {
  clearTimeout(retry); source?.close(); heard = performance.now();
  const own = source = new EventSource("events");
  own.onmessage = event => {
    const snapshot = JSON.parse(event.data), now = Date.now(), news = returnText(snapshot.process, now);
    heard = performance.now(); tries = 0; away = null;
    answeredAt = now; dataAt = now - 1000 * (snapshot.outage?.ageSeconds ?? 0);
    draw(snapshot);
    if (news) { notice("warn", news); noticeEnds = heard + NOTICE_MS; }
    else if (heard > noticeEnds) notice("", "");
  };
  own.onerror = () => { if (own === source) lost(); };
}
function lost() {
  source?.close(); source = null;
  if (document.hidden) return;
  if (life) {
    away = {firstFailedAt: away?.firstFailedAt ?? Date.now(), lastFailedAt: Date.now()};
    $("main").classList.add("away"); document.title = "Sandberth (away)"; noticeEnds = 0;
    $("recent-outage").hidden = true;
    $("role").hidden = true;  // A process that is gone neither leads nor stands by.
    notice("bad", `${program()} has not responded since ${awayBeginning()}.`);
    drawAge();
  } else notice("bad", "The operator does not answer, or sixteen dashboards are already open.");
  link("bad", life ? "Disconnected, trying again" : "No answer, trying again");
  clearTimeout(retry); retry = setTimeout(connect, RETRY_MS[Math.min(tries++, RETRY_MS.length - 1)]);
}
setInterval(() => {
  if (source && performance.now() - heard > SILENCE_MS) lost();
  if (away) drawAge();
}, 1000);
document.addEventListener("visibilitychange", () => {
  if (document.hidden) { clearTimeout(retry); source?.close(); source = null; link("warn", "Paused"); } else if (!source) connect();
});
for (const id of ["find", "order", "scale"]) $(id).addEventListener("input", () => { limit = PAGE; drawNodes(); });
$("more").addEventListener("click", () => { limit += MORE; drawNodes(); });
$("more-pools").addEventListener("click", () => { poolLimit = Infinity; drawPools(); });
addEventListener("resize", fitNodes);
connect();
}
