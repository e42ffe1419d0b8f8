//! What a caller of the released API sees of effects.

use nuthatch_proto::command_table::{DataCommand, Handler, lookup};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use super::{Current, RECORD_OFFSET};
use crate::effect::record::{Change, Malformed, Record, append};
use crate::testing::Bench;
use crate::{Context, Effect, EffectSink, Engine, NoEffects, Rng, Running, Stats, Unit};

const FIRST_OFFSET: usize = isize::MAX as usize + 1;

/// Passes everything on to the released functions.
#[derive(Default)]
struct Forwarder {
    is_deaf: bool,
    skips_values: bool,
    /// The offset of each `SetRange`, and whether it lacked its value.
    ranges: Mutex<Vec<(usize, bool)>>,
    commands: Mutex<Vec<DataCommand>>,
    records: Mutex<Vec<u8>>,
    unit: Mutex<Unit>,
}

impl EffectSink for Forwarder {
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        if let Effect::SetRange { offset, .. } = *effect {
            self.ranges.lock().push((offset, effect.lacks_value()));
        }
        append(&mut self.records.lock(), db, slot, effect).unwrap();
        self.unit.lock().tell(db, *effect);
    }

    fn listens(&self) -> bool {
        !self.is_deaf
    }

    fn reads_values(&self) -> bool {
        !self.skips_values
    }

    fn begin(&self, db: usize, running: Running<'_>) {
        if let Running::Data(command, _) = running {
            self.commands.lock().push(command);
        }
        self.unit.lock().begin(db, running);
    }

    fn done(&self, succeeded: bool) {
        self.unit.lock().done(succeeded);
    }
}

fn bench() -> Bench {
    let bench = Bench::new();
    bench.engine.enable_module_types(true);
    bench
}

fn run(engine: &Engine, sink: &Forwarder, commands: &[&str]) {
    let mut stats = Stats::default();
    let mut rng = Rng::new(1);
    let mut cx = Context::new(Timestamp(1), &NoEffects, &mut stats, &mut rng);
    cx.effects = sink;
    for text in commands {
        let words: OwnedArgs = text.split(' ').collect();
        let args = words.as_args();
        let Handler::Data(command) = lookup(args.at(0)).unwrap().handler else { panic!("{text}") };
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        engine.execute(&mut cx, 0, command, args, Slot::of_key(args.at(1)), &mut reply).unwrap();
    }
}

#[test]
fn module_effects_arrive_as_ranges_and_can_be_passed_on() {
    let sink = Forwarder::default();
    let commands = ["JSON.SET j $ [1]", "BF.RESERVE b 0.01 9", "COPY j {j}2", "SET s ab", "SETRANGE s 1 c"];
    run(&bench().engine, &sink, &commands);
    let offsets = [FIRST_OFFSET + 1, FIRST_OFFSET + 2, FIRST_OFFSET, 1];
    assert_eq!(*sink.ranges.lock(), offsets.map(|offset| (offset, false)));

    let mut copy = bench();
    let reread = Forwarder::default();
    let records = sink.records.into_inner();
    let mut rest = &records[..];
    while let Some((record, len)) = Record::read(rest).unwrap() {
        let Change::Effect(effect) = record.change else { panic!("{record:?}") };
        reread.emit(record.db, record.slot, &effect);
        let (engine, mut cx) = copy.parts();
        engine.apply_record(&mut cx, &record).unwrap();
        rest = &rest[len..];
    }
    assert_eq!(*reread.ranges.lock(), *sink.ranges.lock());
    assert_eq!(*reread.records.lock(), records);
    copy.check_all(&[("JSON.GET j", "[1]"), ("JSON.GET {j}2", "[1]"), ("EXISTS b", ":1"), ("GET s", "ac")]);
}

#[test]
fn a_sink_gets_no_more_than_it_asks_for() {
    let engine = &bench().engine;
    let deaf = Forwarder { is_deaf: true, ..Forwarder::default() };
    run(engine, &deaf, &["JSON.SET j $ 1"]);
    assert!(deaf.records.lock().is_empty());
    let keys_only = Forwarder { skips_values: true, ..Forwarder::default() };
    run(engine, &keys_only, &["COPY j {j}2"]);
    assert_eq!(*keys_only.ranges.lock(), [(FIRST_OFFSET, true)]);
}

#[test]
fn a_unit_writes_a_json_command_as_it_came() {
    let engine = &bench().engine;
    engine.follow(true);
    let sink = Forwarder::default();
    run(engine, &sink, &["JSON.SET j $ 1"]);
    assert_eq!(*sink.commands.lock(), [DataCommand::PfDebug]);
    let mut out = Vec::new();
    sink.unit.lock().write(&mut out, &mut Some(0));
    assert_eq!(out, b"*4\r\n$8\r\nJSON.SET\r\n$1\r\nj\r\n$1\r\n$\r\n$1\r\n1\r\n");
}

#[test]
fn an_effect_without_a_released_variant_can_be_passed_on() {
    let slot = Slot::of_key(b"k");
    for effect in [Current::Rename { key: b"k", to: b"{k}2" }, Current::FlushSlot] {
        let mut record = Vec::new();
        crate::format::record::append(&mut record, 3, slot, &effect).unwrap();
        let opaque = Effect::opaque(effect, &record);
        assert!(opaque.changed_keys().eq(effect.changed_keys()));
        let mut forwarded = Vec::new();
        append(&mut forwarded, 3, slot, &opaque).unwrap();
        assert_eq!(forwarded, record);
    }
}

#[test]
fn a_string_record_cannot_become_another_effect() {
    for offset in [FIRST_OFFSET, FIRST_OFFSET + 255, RECORD_OFFSET] {
        let effect = Current::SetRange { key: b"k", offset, bytes: b"" };
        let mut record = Vec::new();
        crate::format::record::append(&mut record, 0, Slot::of_key(b"k"), &effect).unwrap();
        assert_eq!(Record::read(&record).unwrap_err(), Malformed::Value("offset"));
    }
}
