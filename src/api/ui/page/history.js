// The event list: the histories of all members, merged.

const MINUTE = 60_000;
const RANGES = [1, 5, 15, 60, 360, 1440].map(minutes => minutes * MINUTE);
const SAMPLE_INTERVAL = 10_000;
const MAX_HISTORY_REQUESTS = 3;
const MAX_LISTED = 300;
// Members read the same DCS change at most this far apart.
const SAME_OBSERVATION = 30_000;
// A member's history stays cached here after the member fails.
const histories = new Map();
let chosenRange = null;
let scrolledTo = null;

const fragment = () => new URLSearchParams(location.hash.slice(1));
const linkTo = at => `#at=${new Date(at).toISOString()}`;
const chosenMoment = () => Date.parse(fragment().get('at')) || null;

function loadHistories(state, onLoad) {
  const due = [];
  for (const { group, members, ttl, loop_wait } of state.groups) {
    for (const { name, latest } of members) {
      const key = keyOf(group, name), entry = histories.get(key) ?? { group, name, events: [], samples: [], asked: 0 };
      histories.set(key, Object.assign(entry, { ttl, loop_wait }));
      const isDue = latest && (latest.revision !== entry.revision || Date.now() - entry.asked > SAMPLE_INTERVAL);
      if (isDue && !entry.loading) due.push(entry);
    }
  }
  const free = MAX_HISTORY_REQUESTS - [...histories.values()].filter(entry => entry.loading).length;
  due.sort((a, b) => a.asked - b.asked).slice(0, free).forEach(entry => loadHistory(entry).then(onLoad));
}

async function loadHistory(entry) {
  Object.assign(entry, { loading: true, asked: Date.now() });
  try {
    const { revision, events, samples } = await (await request('history', { member: entry.name, group: entry.group }, 5000)).json();
    const known = event => ({ ...event, group: entry.group, kind: Object.hasOwn(ICONS, event.kind) ? event.kind : 'other' });
    Object.assign(entry, { revision, events: events.map(known), samples: samples.map(sample => ({ ...sample, at: sample.at * 1000 })) });
  } catch {
    // Retried at the next refresh.
  }
  entry.loading = false;
}

// Oldest first. A change that several members saw in the DCS is listed once.
function mergedEvents() {
  const all = [...histories.values()].flatMap(source => source.events.map(event => ({ ...event, source })));
  const seen = new Map();
  return all.sort((a, b) => a.at - b.at).filter(event => {
    if (!event.observed) return true;
    const key = `${keyOf(event.group, event.member)} ${event.what}`, first = seen.get(key);
    const isKnown = first && event.at - first.at < SAME_OBSERVATION && !first.sources.has(event.source);
    if (isKnown) first.sources.add(event.source);
    else seen.set(key, { at: event.at, sources: new Set([event.source]) });
    return !isKnown;
  });
}

// Without a choice: the quarter of an hour around a linked moment, or the shortest range that holds all events.
function period(now, events) {
  const moment = chosenMoment();
  const fitting = RANGES.find(range => now - range <= events[0]?.at) ?? RANGES.at(-1);
  const length = chosenRange ?? (moment ? Math.min(fitting, 15 * MINUTE) : fitting);
  const end = moment ? Math.min(now, moment + length / 2) : now, start = end - length;
  return { now, moment, length, start, end, x: at => (100 * (at - start) / length).toFixed(2) };
}

// A curve has a gap where the member recorded nothing.
function segments(samples, field, maxGap) {
  const runs = [];
  samples.forEach((sample, index) => {
    const before = samples[index - 1];
    if (sample[field] == null) return;
    if (before?.[field] == null || sample.at - before.at > maxGap(before.at)) runs.push([]);
    runs.at(-1).push(sample);
  });
  return runs;
}

function curve(entry, field, shown) {
  const maxGap = at => 20_000 + 2000 * entry.loop_wait + (shown.now - at > 60 * MINUTE ? 5 * MINUTE : 0);
  const samples = entry.samples.filter(sample => sample.at >= shown.start && sample.at <= shown.end);
  const runs = segments(samples, field, maxGap), values = runs.flat().map(sample => sample[field]);
  if (!values.length) return null;
  const isLag = field === 'lag', format = isLag ? bytes : duration;
  const top = Math.max(isLag ? 65536 : entry.ttl, ...values);
  const points = run => run.map(sample => `${shown.x(sample.at)} ${(94 - 86 * sample[field] / top).toFixed(1)}`).join('L');
  // The last sample of a run stands for its whole interval.
  const line = run => `${points(run)}H${shown.x(Math.min(shown.end, run.at(-1).at + SAMPLE_INTERVAL))}`;
  let [label, value] = isLag ? ['Highest lag', Math.max(...values)] : ['Lowest lease', Math.min(...values)];
  if (shown.moment) {
    const then = samples.findLast(sample => sample.at <= shown.moment && shown.moment - sample.at <= maxGap(sample.at));
    [label, value] = [`${capital(field)} then`, then?.[field]];
  }
  const description = `${capital(field)} of ${entry.name}: ${format(Math.min(...values))} to ${format(Math.max(...values))}`;
  return h('div.track', {}, h('small', {}, label, strong(value == null ? 'none' : format(value))),
    h(`svg.chart.${isLag ? 'warning' : 'role'}`, {
      viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': description,
      'data-do': 'point', 'data-start': shown.start, 'data-length': shown.length,
    },
    h('path.area', { d: runs.map(run => `M${shown.x(run[0].at)} 100L${line(run)}V100z`).join('') }),
    h('path', { d: runs.map(run => `M${line(run)}`).join('') }),
    shown.moment && h('path.cursor', { d: `M${shown.x(shown.moment)} 0V100` })));
}

function lane(entry, events, shown) {
  const own = events.filter(event => event.member === entry.name && event.group === entry.group && event.kind !== 'other');
  const mark = event => h('svg', { x: `${shown.x(event.at)}%` },
    h(`path.${event.kind}`, { d: ICONS[event.kind][1], transform: 'translate(-8 1)', 'data-do': 'moment', 'data-at': event.at },
      h('title', {}, `${clock(event.at)} ${event.what}`)));
  return h('div.lane', {},
    h('div.track', {}, h('h3', {}, entry.name), h('svg.marks', { 'aria-hidden': true }, own.map(mark))),
    curve(entry, 'lag', shown), curve(entry, 'lease', shown),
    entry.revision == null && !entry.loading && h('small', {}, 'Its own history is not available. Other members recorded what is shown.'));
}

function eventItem(event, isChosen) {
  const name = event.member || (event.group === null ? 'The cluster' : groupName(event));
  return h('li', { 'data-key': `${event.at} ${name} ${event.what}`, 'aria-current': isChosen ? 'time' : null },
    h('div', {}, h('a', { href: linkTo(event.at), title: 'Link to this moment' }, h('time', {}, clock(event.at)))),
    iconed(event.kind, strong(name), ` ${event.what}`, event.why && `: ${event.why}`, event.log && h('samp', {}, event.log)));
}

function renderEvents(events, { moment, end }) {
  const distance = event => Math.abs(event.at - (moment ?? end));
  const nearest = [...events].sort((a, b) => distance(a) - distance(b)).slice(0, MAX_LISTED);
  const listed = events.filter(event => nearest.includes(event)).reverse();
  patch($('events'), h('ol.events', {}, listed.map(event => eventItem(event, moment && event.at === nearest[0].at))),
    !events.length && h('p.muted', {}, 'Nothing else is recorded for this period. Members keep one day.'),
    events.length > listed.length && h('p.muted', {}, `${events.length - listed.length} more. Click a curve to see that time.`));
  const chosen = $('events').querySelector('[aria-current]');
  if (chosen && scrolledTo !== moment && ![...histories.values()].some(entry => entry.loading)) {
    scrolledTo = moment;
    $('history').scrollIntoView({ block: 'nearest' });
    chosen.scrollIntoView({ block: 'nearest' });
  }
}

function renderHistory(state) {
  const all = mergedEvents(), shown = period(Math.max(state.time, all.at(-1)?.at ?? 0), all);
  const events = all.filter(event => event.at >= shown.start && event.at <= shown.end);
  const lanes = new Map(histories);
  for (const { group, member: name } of events) {
    if (name && !lanes.has(keyOf(group, name))) lanes.set(keyOf(group, name), { group, name, samples: [] });
  }
  patch($('ranges'),
    shown.moment && [h('a', { href: linkTo(shown.moment) }, `Link to ${clock(shown.moment)}`), button('now', 'Back to now')],
    RANGES.map(range => button('range', duration(range / 1000), { 'data-range': range, 'aria-pressed': range === shown.length })));
  const charts = [...lanes.keys()].sort().map(key => lane(lanes.get(key), events, shown));
  patch($('curves'), charts.slice(0, MAX_CARDS),
    charts.length > MAX_CARDS && h('details', {}, h('summary', {}, `${charts.length - MAX_CARDS} more members`), charts.slice(MAX_CARDS)),
    h('div.track.muted', {}, TIME.resolvedOptions().timeZone,
      h('div.axis', {}, [0, 0.5, 1].map(part => h('time', {}, clock(shown.start + part * shown.length))))),
    h('p.muted.legend.controls', { 'aria-hidden': true },
      ['role', 'restart', 'lease', 'refusal'].map(kind => h('span', {}, icon(kind), ` ${ICONS[kind][0]}\u2002`))));
  // A link to a moment may lead to any event.
  const unfolded = renderIncidents(state, all);
  renderEvents(shown.moment ? events : events.filter(event => unfolded.has(event)), shown);
}

