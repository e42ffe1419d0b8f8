//! Rewrites records for a shard whose data clock differs.

use super::{Change, Malformed, Record, append_used, mark_announced};
use crate::base::time_shift::TimeShift;
use crate::format::rdb;
use crate::store::effect::Effect;
use crate::value::Limits;

/// Returns whole records with every time in them shifted.
pub fn shift_times(mut records: &[u8], shift: TimeShift) -> Result<Vec<u8>, Malformed> {
    let mut out = Vec::with_capacity(records.len());
    while !records.is_empty() {
        let (record, len) = Record::read(records)?.ok_or(Malformed::CutOff("length"))?;
        let mut object;
        let effect = match record.change {
            Change::Effect(effect) => effect.shifted(shift),
            Change::Event(_) => {
                out.extend_from_slice(&records[..len]);
                records = &records[len..];
                continue;
            }
            Change::Object { key, bytes, deadline } => {
                let limits = Limits::default();
                object = rdb::read_object(bytes, &limits).ok_or(Malformed::Value("object"))?;
                object.shift_times(shift, &limits);
                Effect::SetObject { key, object: &object, deadline }.shifted(shift)
            }
        };
        let used = Record::history(records).unwrap_or_default();
        let begin = out.len();
        append_used(&mut out, record.db, record.slot, &effect, used)
            .map_err(|_| Malformed::TooLong(len as u64))?;
        if record.is_announced {
            mark_announced(&mut out[begin..]);
        }
        records = &records[len..];
    }
    Ok(out)
}

impl Effect<'_> {
    /// The effect with its times shifted, except those inside a borrowed object.
    #[inline]
    pub(crate) fn shifted(mut self, shift: TimeShift) -> Self {
        if let Self::Set { deadline, .. }
        | Self::SetObject { deadline, .. }
        | Self::Deadline { deadline, .. }
        | Self::HashDeadline { deadline, .. } = &mut self
        {
            *deadline = deadline.map(|time| shift.apply(time));
        } else if let Self::Stream { change, .. } = &mut self {
            *change = change.shifted(shift);
        }
        self
    }
}
