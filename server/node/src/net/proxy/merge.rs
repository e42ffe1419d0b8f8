//! Makes one reply of the replies of several slots or nodes.

use nuthatch_cluster::forwarding::replies::{elements, integer};
use nuthatch_proto::command_table::Merge;
use nuthatch_proto::resp::ReplyWriter;

const PARTLY_APPLIED: &[u8] = b"UNCERTAIN The write was applied to only some of its slots: ";

/// `order` names the reply that has each element of a [`Merge::Interleave`].
/// `pick` is a random number. An error in any reply is the result, except with [`Merge::Any`].
pub(super) fn merge(
    how: Merge,
    order: &[usize],
    replies: &[&[u8]],
    writes: bool,
    pick: usize,
    out: &mut ReplyWriter<'_>,
) {
    let (all, first) = (replies.iter().copied(), replies.first().copied().unwrap_or_default());
    let success = all.clone().find(|reply| !reply.starts_with(b"-"));
    // The error that tells most: one slot's "not run" must not hide another's "may have run".
    let rank = |error: &&[u8]| (!error.starts_with(b"-UNCERTAIN"), error.starts_with(b"-NOTBUSY"));
    if let Some(error) = all.clone().filter(|reply| reply.starts_with(b"-")).min_by_key(rank) {
        return match success {
            Some(success) if how == Merge::Any => out.raw(success),
            // Clients repeat a request whose error mentions CLUSTERDOWN, so the code is left out.
            Some(_) if writes && rank(&error).0 => {
                let cause = error.trim_ascii_end().splitn(2, |&byte| byte == b' ').last().unwrap_or_default();
                out.error_bytes(&[PARTLY_APPLIED, cause].concat());
            }
            Some(_) | None => out.raw(error),
        };
    }
    let arrays = all.clone().map(elements);
    match how {
        Merge::First | Merge::Any => out.raw(first),
        Merge::Sum => out.integer(all.filter_map(integer).fold(0, i64::saturating_add)),
        Merge::Min if first.starts_with(b":") => out.integer(all.filter_map(integer).min().unwrap_or(0)),
        Merge::Min => {
            let (mut arrays, len) = (arrays.collect::<Vec<_>>(), elements(first).count());
            out.array(len);
            for _ in 0..len {
                out.integer(arrays.iter_mut().filter_map(|array| integer(array.next()?)).min().unwrap_or(0));
            }
        }
        Merge::Concat => {
            out.array(arrays.clone().flatten().count());
            arrays.flatten().for_each(|element| out.raw(element));
        }
        Merge::Random => {
            let keys: Vec<_> = all.filter(|reply| !matches!(*reply, b"_\r\n" | b"$-1\r\n")).collect();
            out.raw(pick.checked_rem(keys.len()).map_or(first, |index| keys[index]));
        }
        Merge::Interleave => {
            let mut arrays: Vec<_> = arrays.collect();
            out.array(order.len());
            for &source in order {
                match arrays[source].next() {
                    Some(element) => out.raw(element),
                    None => out.null(),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::Protocol;

    use super::*;

    fn merged(how: Merge, replies: &[&str]) -> String {
        let (replies, mut out) =
            (replies.iter().map(|reply| reply.as_bytes()).collect::<Vec<_>>(), Vec::new());
        merge(how, &[], &replies, true, 0, &mut ReplyWriter::new(&mut out, Protocol::Resp2));
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn a_write_is_reported_as_failed_only_if_no_part_can_have_run() {
        let (down, unknown) = ("-CLUSTERDOWN down\r\n", "-UNCERTAIN lost\r\n");
        assert_eq!(merged(Merge::Sum, &[down, down]), down);
        assert_eq!(merged(Merge::Sum, &[down, unknown, ":1\r\n"]), unknown);
        assert_eq!(
            merged(Merge::Sum, &[":1\r\n", down]),
            "-UNCERTAIN The write was applied to only some of its slots: down\r\n"
        );
    }

    #[test]
    fn a_kill_reports_the_node_that_runs_the_script() {
        assert_eq!(merged(Merge::Any, &["-NOTBUSY no\r\n", "+OK\r\n"]), "+OK\r\n");
        assert_eq!(merged(Merge::Any, &["-NOTBUSY no\r\n", "-UNKILLABLE no\r\n"]), "-UNKILLABLE no\r\n");
    }
}
