//! `patronictl list` and `patronictl topology`.

use crate::ctl::context::{Context, sudo_hint};
use crate::ctl::output::{Format, ReportFormat};
use crate::ctl::query_args::Watch;
use crate::ctl::report_args::{List, Topology};
use crate::ctl::watch::Repeat;
use crate::ctl::{CtlError, progress, rows};

struct Show<'a> {
    names: &'a [String],
    extended: bool,
    site: Option<&'a str>,
    timestamp: bool,
    format: Format,
    watch: Watch,
}

pub async fn list(context: &mut Context<'_>, args: &List) -> Result<(), CtlError> {
    let List { cluster_names: names, extended, site, timestamp, format, watch, .. } = args;
    let site = site.as_deref();
    let show = Show { names, extended: *extended, site, timestamp: *timestamp, format: *format, watch: *watch };
    repeat(context, &show).await
}

pub async fn topology(context: &mut Context<'_>, args: &Topology) -> Result<(), CtlError> {
    let (names, watch) = (&args.cluster_names, args.watch);
    let format = if args.format == ReportFormat::Json { Format::TopologyJson } else { Format::Topology };
    repeat(context, &Show { names, extended: false, site: None, timestamp: false, format, watch }).await
}

async fn repeat(context: &mut Context<'_>, show: &Show<'_>) -> Result<(), CtlError> {
    let names: Vec<String> =
        if show.names.is_empty() { context.scope().cloned().into_iter().collect() } else { show.names.to_vec() };
    if names.is_empty() {
        tracing::warn!("Listing members: No cluster names were provided{}", sudo_hint());
        context.console.fail();
        return Ok(());
    }
    let mut rounds = Repeat::new(show.watch)?;
    while rounds.again(context).await {
        if rounds.is_endless() && context.console.is_terminal() {
            context.console.write("\x1b[2J\x1b[1;1H");
        }
        once(context, show, &names).await?;
    }
    Ok(())
}

async fn once(context: &mut Context<'_>, show: &Show<'_>, names: &[String]) -> Result<(), CtlError> {
    if show.timestamp {
        let now = context.timestamp(false);
        context.console.line(&now);
    }
    for name in names {
        let clusters = context.load_all(name).await?;
        if let Some(site) = show.site {
            super::require_site(clusters.members().any(|m| m.data.site.as_deref() == Some(site)), site, name)?;
        }
        let at_work = progress::of_members(context, &clusters).await;
        context.console.write(&rows::members_at_work(&clusters, name, show.extended, show.format, &at_work, show.site));
    }
    Ok(())
}
