//! Steps that change keys, libraries and options.

use nuthatch_harness::eventually;

use super::{Run, Saves, Tls};
use crate::lifecycle::memory;
use crate::lifecycle::model::Type;
use crate::lifecycle::plan::Feature::Limited;
use crate::lifecycle::workload::Form;

/// Options that must not affect the data.
const OPTIONS: [(&str, &[&str]); 6] = [
    ("activedefrag", &["yes", "no"]),
    ("appendfsync", &["always", "everysec", "no"]),
    ("auto-aof-rewrite-min-size", &["1kb", "64mb"]),
    ("hash-max-listpack-entries", &["0", "128"]),
    ("repl-diskless-load", &["disabled", "swapdb"]),
    ("repl-diskless-sync", &["yes", "no"]),
];

/// Producers first repeat their last messages. The comparison with the model finds any that was added twice.
pub(super) fn write(run: &mut Run) {
    // Between machines a message can age by days, but then an expiry time removes its stream too.
    for (key, value) in
        run.data().iter().filter(|(key, value)| key.kind == Type::Stream && value.expiry.is_some())
    {
        let n = value.elements.last().expect("a stream has entries");
        let lines =
            [format!("SELECT {}", key.db()), format!("XADD {key} NOMKSTREAM IDMP producer {n} * f {n}")];
        Form::Plain.run(&mut run.deployment.owner(key.tag).server.connect(), &lines);
    }
    run.write_keys(20);
}

pub(super) fn flush(run: &mut Run) {
    let command = run.choose(&["FLUSHALL", "FLUSHALL ASYNC", "FLUSHDB"]);
    run.allowance.loses_writes = true;
    run.deployment.primaries().into_iter().for_each(|index| run.server(index).ok(command));
    run.versions
        .push(run.data().into_iter().filter(|(key, _)| command == "FLUSHDB" && key.db() != 0).collect());
    if command != "FLUSHDB" && run.deployment.has(Saves) {
        run.note_saved(run.deployment.primaries());
    }
    run.write_keys(10);
}

pub(super) fn change_option(run: &mut Run) {
    for _ in 0..3 {
        let (name, values) = OPTIONS[run.rng.below(OPTIONS.len())];
        run.note(name);
        let value = run.choose(values);
        run.deployment.configure(&[(name, value)]);
    }
}

/// Turns limits and accounting off, writes, and turns them on with another policy.
pub(super) fn change_eviction(run: &mut Run) {
    let policy = memory::draw_policy(&run.deployment, &mut run.rng);
    run.note(format!("{policy:?}"));
    run.deployment.configure(&memory::NO_LIMITS);
    // `memory-limit` stays, so a cache that has reached it would refuse writes without a policy.
    if !run.deployment.has(Limited) {
        run.deployment.configure(&[("database-maxmemory-policy", "")]);
    }
    run.write_keys(5);
    run.deployment.configure(&policy);
    run.deployment.configure(&memory::limits(&run.deployment, 1));
}

pub(super) fn replace_library(run: &mut Run) {
    run.load_library();
    run.write_keys(5);
    if !run.deployment.nodes.iter().any(|node| node.is_old) {
        count_in_a_library(run);
    }
}

/// Each connection may be on another thread.
fn count_in_a_library(run: &Run) {
    let code = "#!lua name=counter\nlocal n = 0 redis.register_function{function_name = 'count', \
                callback = function() n = n + 1 return n end, flags = {'no-writes'}}";
    let server = &run.deployment.primary(0).server;
    server.connect().run_words(&["FUNCTION", "LOAD", code]);
    for count in 1..=6 {
        assert_eq!(server.run("FCALL count 0"), count.to_string());
    }
    server.ok("FUNCTION DELETE counter");
}

/// Replaces the application's password and the nodes' certificate.
pub(super) fn rotate_secrets(run: &mut Run) {
    run.application.rotate_password(&run.deployment);
    if run.deployment.has(Tls) {
        let old = run.server(0).info("tls_server_cert_serial");
        let issued = run.deployment.authority.issue("node").expect("the authority signs");
        issued.write(run.deployment.certificates.path()).expect("the directory is writable");
        for server in run.deployment.servers() {
            eventually("the node loads the certificate", || server.info("tls_server_cert_serial") != old);
        }
    }
}
