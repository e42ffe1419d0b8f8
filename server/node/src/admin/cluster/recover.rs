//! CLUSTER RECOVER, the command behind `nuthatch recover`.

use nuthatch_cluster::topology::Property;
use nuthatch_proto::resp::ReplyWriter;

use super::words::{is, text};
use super::{Call, Refusal};
use crate::admin::SYNTAX_ERROR;

/// `PLAN` replies with the plan's id followed by its lines. `APPLY id` carries that plan out.
/// `DISMISS` clears the report of a metadata rollback.
pub(super) async fn recover(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    match (call.args.at(2), call.args.get(3), call.args.get(4)) {
        (action, None, None) if is(action, "plan") => {
            let plan = call.handle.plan_recovery().await.map_err(|error| error.to_string())?;
            reply.array(1 + plan.lines.len());
            reply.bulk(plan.id().as_bytes());
            plan.lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
        }
        (action, Some(id), None) if is(action, "apply") => {
            call.handle.recover(text(id)).await.map_err(|error| error.to_string())?;
            reply.ok();
        }
        (action, None, None) if is(action, "dismiss") => {
            let change = Property::RolledBack(None).into();
            call.handle.commit(vec![change]).await.map_err(|error| error.to_string())?;
            reply.ok();
        }
        _ => return Err(SYNTAX_ERROR.to_owned()),
    }
    Ok(())
}
