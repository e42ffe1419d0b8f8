//! Control messages and annotations: the decoders never panic, and what they accept survives a round trip.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_cluster::forwarding::annotation::Annotation;
use nuthatch_cluster::forwarding::control::Control;
use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::resp::args::OwnedArgs;

fn reencode_control(request: &[u8]) -> Option<Vec<u8>> {
    let words = OwnedArgs::from_iter(elements(request).map(string));
    Some(Control::decode(words.as_args())?.encode())
}

fn reencode_annotation(value: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    Annotation::decode(value)?.encode(&mut bytes);
    Some(bytes)
}

fuzz_target!(|data: &[u8]| {
    for reencode in [reencode_control, reencode_annotation] {
        if let Some(bytes) = reencode(data) {
            assert_eq!(reencode(&bytes).as_ref(), Some(&bytes));
        }
    }
});
