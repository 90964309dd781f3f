// The last backup, the restore window and the last verification of each repository. Their grades are those of the findings.

function backupTiles(group, now) {
  if (!group.backup.enabled) return null;
  const further = Object.entries(group.backup.repositories).filter(([, backup]) => backup.enabled);
  return [[undefined, group.backup], ...further].map(([name, backup]) =>
    repositoryTiles(name, backup, group.findings.filter(found => found.subject === name), now));
}

function repositoryTiles(name, backup, findings, now) {
  const { last_backup: last, last_verification: verified, running, windows } = backup, latest = windows.at(-1);
  const ago = at => `${duration(Math.max(0, now - timeOf(at)) / 1000)} ago`;
  const progress = running && `Running on ${running.member}${running.activity && `: ${running.activity}`}.`;
  const isVerifying = running?.job === 'verify', isCurrent = !latest?.missing && backup.archive_lag_seconds === 0;
  const titled = label => name ? `${label} (${name})` : label;
  const tile = (label, check, title, ...lines) => {
    const problem = findings.find(found => found.check === check && found.grade !== 'ok');
    return h('div.panel', {}, h('h2.muted', {}, titled(label)), iconed(problem?.grade ?? (title ? 'ok' : 'unknown'), strong(title ?? 'None')),
      present([problem && capital(problem.text), lines]).map(line => h('p', {}, line)));
  };
  return h('section.tiles.backups', { 'aria-label': titled('Backups') },
    tile('Last backup', 'backup', last && ago(last.ended_at),
      last && `${last.is_full ? 'Full' : 'Differential'} backup of ${bytes(last.size)}.`, backup.repo, !isVerifying && progress),
    tile('Restore window', 'restore window', latest && `${clock(timeOf(latest.from))} to ${isCurrent ? 'now' : clock(timeOf(latest.to))}`,
      latest && isCurrent ? 'All completed WAL segments are archived.' : backup.checked_at && `The archive was checked ${ago(backup.checked_at)}.`,
      windows.length > 1 && 'Earlier windows end at missing segments.'),
    tile('Last verification', 'verification', verified && ago(verified.at),
      verified ? !verified.error && `The test restore took ${duration(verified.seconds)}.`
        : h('code', {}, `patronictl backup verify${name ? ` --name ${name}` : ''}`),
      isVerifying && progress));
}
