// The audit record, which the page shows after a login.

const SESSION_PAUSE = 3000;
const AUDIT_TONES = { change: 'other', refusal: 'refusal', failed_login: 'refusal' };
let sessionAskedAt = 0;

// Also notices a login that has expired or was revoked.
async function refreshSession() {
  if (!authorization || Date.now() - sessionAskedAt < SESSION_PAUSE) return;
  const asked = authorization;
  sessionAskedAt = Date.now();
  const response = await post('login', {}, asked, undefined, SESSION_PAUSE).catch(() => null);
  const fresh = response?.ok && await response.json().catch(() => null);
  if (authorization !== asked) return;
  if (fresh) session = fresh;
  else if (response?.status === 401) authorization = null;
}

function renderAudit() {
  const item = entry => h('li', { 'data-key': entry.id }, h('div', {}, h('time', {}, clock(timeOf(entry.at)))),
    iconed(AUDIT_TONES[entry.kind], strong(entry.who), ` ${entry.what}`, h('span.muted', {}, `: ${entry.result}`)));
  patch($('audit'), authorization && h('section.panel', {},
    h('header', {}, h('h2', {}, 'Who did what'), h('code.muted', {}, 'patronictl audit')),
    h('div.record', { tabindex: 0, role: 'region', 'aria-label': 'Audit record, newest first' },
      session.audit.length ? h('ol.events', {}, session.audit.map(item)) : h('p.muted', {}, 'Nothing is recorded yet.'))));
}
