//! `patronictl reload`.

use crate::ctl::CtlError;
use crate::ctl::args::Reload;
use crate::ctl::context::{Context, QUICK};
use crate::ctl::select::{self, Selection};
use hyper::Method;

/// Asks members to reread their local configuration. An unreachable member does not prevent the others from reloading.
pub async fn run(context: &mut Context<'_>, args: &Reload) -> Result<(), CtlError> {
    let clusters = context.load_all(&args.cluster_name).await?;
    let selection = Selection {
        cluster_name: &args.cluster_name,
        names: &args.member_names,
        role: args.role,
        force: args.force,
        action: "reload",
    };
    let members = select::members(context.console, &clusters, &selection)?;
    select::confirm(context.console, &members, args.force, "reload")?;
    let seconds = context.loop_wait(&clusters.main).as_secs();
    let mut failed: Option<CtlError> = None;
    for member in members {
        let name = &member.name;
        let response = match context.call(member, Method::POST, "reload", None, QUICK).await {
            Ok(response) => response,
            Err(error) => {
                if let Some(former) = failed.replace(error) {
                    context.console.complain(&former.shown());
                }
                continue;
            }
        };
        let line = match response.status {
            200 => format!("No changes to apply on member {name}"),
            202 => format!("Reload request received for member {name} and will be processed within {seconds} seconds"),
            status => format!("Failed: reload for member {name}, status code={status}, ({})", response.text()),
        };
        context.console.line(&line);
        if !matches!(response.status, 200 | 202) {
            context.console.fail();
        }
    }
    failed.map_or(Ok(()), Err)
}
