//! `patronictl dsn`.

use crate::cluster::host_and_port;
use crate::ctl::CtlError;
use crate::ctl::args::Dsn;
use crate::ctl::context::Context;
use crate::ctl::select;

/// Prints host and port of a member.
pub async fn run(context: &mut Context<'_>, args: &Dsn) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let clusters = context.load_all(&name).await?;
    let member = select::any(&clusters, args.role, args.member.as_deref())?;
    let place = member.and_then(|m| m.data.conn_url.as_deref()).map(host_and_port);
    let Some((Some(host), Some(port))) = place else {
        return Err(CtlError::message("Can not find a suitable member"));
    };
    context.console.line(&format!("host={host} port={port}"));
    Ok(())
}
