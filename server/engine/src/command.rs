//! The commands on data: which function runs which, and which slots it needs locked.
//!
//! A handler takes the context, the locked slots, the arguments and the reply writer; it answers a [`CommandError`] or
//! writes its whole reply. The dispatch is a closed match, so that a row added to the command table does not compile
//! until somebody runs it. One file per family; [`args`] reads numbers and options.

pub(crate) mod allocation;
mod args;
mod bitmap;
mod blocking;
mod bloom;
mod bounded_counter;
pub(crate) mod cluster_scan;
mod counter;
mod deadline;
mod elements;
mod geo;
mod hash;
mod hyperloglog;
mod item;
mod json;
pub(crate) mod key;
pub(crate) mod keyspace;
mod list;
mod long_double;
#[cfg(test)]
mod module_tests;
mod object;
mod payload;
mod places;
mod random;
mod scan;
mod set;
mod sort;
mod sorted_set;
mod stream;
mod string;
mod string_compare;
mod string_lcs;
mod string_set;

use deadline::Form;
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::resp::{Args, ReplyWriter};
use sorted_set::{By, Use};

pub(crate) use args::{parse_float, parse_integer};
pub(crate) use bitmap::combine::is_old_operation;
pub(crate) use blocking::{Request, attempt, meet};
pub use hyperloglog::self_test as hyperloglog_self_test;
pub(crate) use places::places;

use crate::base::End;
use crate::base::error::CommandError;
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::{Extreme, Hash, List, Set, SortedSet, Stream};

/// Whether a command is known to have one effect at most, beside that of a key whose time has come. Not all that are such are
/// here, only those that run so often that the question counts.
#[inline]
pub(crate) fn tells_once(command: DataCommand) -> bool {
    use DataCommand as C;
    matches!(
        command,
        C::Get
            | C::Set
            | C::SetEx
            | C::PSetEx
            | C::SetNx
            | C::GetSet
            | C::GetDel
            | C::GetEx
            | C::Append
            | C::Incr
            | C::IncrBy
            | C::Decr
            | C::DecrBy
            | C::StrLen
            | C::GetRange
            | C::MGet
            | C::BitCount
            | C::BitPos
            | C::GetBit
            | C::SetBit
            | C::Exists
            | C::Expire
            | C::PExpire
            | C::Ttl
            | C::PTtl
            | C::Type
            | C::HGet
            | C::HMGet
            | C::HGetAll
            | C::HLen
            | C::HExists
            | C::LLen
            | C::LIndex
            | C::LRange
            | C::SCard
            | C::SIsMember
            | C::SMembers
            | C::ZCard
            | C::ZScore
            | C::ZRank
            | C::ZRange
            | C::ZRangeByScore
            | C::ZCount
    )
}

/// What a handler answers: its reply is written, or this error is the reply.
pub(crate) type Handled = Result<(), CommandError>;

/// Runs one command on slots that are locked.
#[inline]
pub(crate) fn run(
    command: DataCommand,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    use DataCommand as C;
    use set::algebra::Operation;
    match command {
        C::BLMove
        | C::BLMoveM
        | C::BLMPop
        | C::BLPop
        | C::BRPop
        | C::BRPopLPush
        | C::BZMPop
        | C::BZPopMax
        | C::BZPopMin
        | C::XRead
        | C::XReadGroup => blocking::at_once(command, cx, slots, args, reply),
        C::Get => string::get(cx, slots, args, reply),
        C::Set => string_set::set(cx, slots, args, reply),
        C::Append => string::append(cx, slots, args, reply),
        C::Decr => counter::decr(cx, slots, args, reply),
        C::DecrBy => counter::decrby(cx, slots, args, reply),
        C::DelEx => string_compare::delex(cx, slots, args, reply),
        C::DelIfEq => string_compare::delifeq(cx, slots, args, reply),
        C::Digest => string_compare::digest(cx, slots, args, reply),
        C::BitCount => bitmap::count::bitcount(cx, slots, args, reply),
        C::BitField => bitmap::field::bitfield(cx, slots, args, reply),
        C::BitFieldRo => bitmap::field::bitfield_ro(cx, slots, args, reply),
        C::BitOp => bitmap::combine::bitop(cx, slots, args, reply),
        C::BitPos => bitmap::search::bitpos(cx, slots, args, reply),
        C::GetBit => bitmap::getbit(cx, slots, args, reply),
        C::SetBit => bitmap::setbit(cx, slots, args, reply),
        C::PfAdd => hyperloglog::pfadd(cx, slots, args, reply),
        C::PfCount => hyperloglog::pfcount(cx, slots, args, reply),
        C::PfDebug => hyperloglog::pfdebug(cx, slots, args, reply),
        C::PfMerge => hyperloglog::pfmerge(cx, slots, args, reply),
        C::GetDel => string::getdel(cx, slots, args, reply),
        C::GetEx => string::getex(cx, slots, args, reply),
        C::GetRange | C::SubStr => string::getrange(cx, slots, args, reply),
        C::GetSet => string_set::getset(cx, slots, args, reply),
        C::Incr => counter::incr(cx, slots, args, reply),
        C::IncrBy => counter::incrby(cx, slots, args, reply),
        C::IncrEx => bounded_counter::increx(cx, slots, args, reply),
        C::IncrByFloat => counter::incrbyfloat(cx, slots, args, reply),
        C::Lcs => string_lcs::lcs(cx, slots, args, reply),
        C::McRead | C::McUpdate | C::McWrite => item::run(command, cx, slots, args, reply),
        C::MGet => string::mget(cx, slots, args, reply),
        C::MSet => string::mset(cx, slots, args, reply),
        C::MSetEx => string_set::msetex(cx, slots, args, reply),
        C::MSetNx => string::msetnx(cx, slots, args, reply),
        C::PSetEx => string_set::psetex(cx, slots, args, reply),
        C::SetEx => string_set::setex(cx, slots, args, reply),
        C::SetNx => string_set::setnx(cx, slots, args, reply),
        C::SetRange => string::setrange(cx, slots, args, reply),
        C::StrLen => string::strlen(cx, slots, args, reply),
        C::Copy => key::copy(cx, slots, args, reply),
        C::Del | C::Unlink => key::del(cx, slots, args, reply),
        C::Exists => key::exists(cx, slots, args, reply),
        C::Touch => key::touch(cx, slots, args, reply),
        C::Dump => payload::dump(cx, slots, args, reply),
        C::Restore | C::RestoreAsking => payload::restore(cx, slots, args, reply),
        C::Expire => deadline::expire(cx, slots, args, reply, &Form::seconds("expire")),
        C::ExpireAt => deadline::expire(cx, slots, args, reply, &Form::at_seconds("expireat")),
        C::ExpireTime => deadline::expiretime(cx, slots, args, reply),
        C::MemoryUsage => object::memory_usage(cx, slots, args, reply),
        C::ObjectEncoding => object::encoding(cx, slots, args, reply),
        C::ObjectFreq => object::freq(cx, slots, args, reply),
        C::ObjectIdleTime => object::idletime(cx, slots, args, reply),
        C::ObjectRefCount => object::refcount(cx, slots, args, reply),
        C::Move => key::move_to(cx, slots, args, reply),
        C::PExpire => deadline::expire(cx, slots, args, reply, &Form::millis("pexpire")),
        C::PExpireAt => deadline::expire(cx, slots, args, reply, &Form::at_millis("pexpireat")),
        C::PExpireTime => deadline::pexpiretime(cx, slots, args, reply),
        C::PTtl => deadline::pttl(cx, slots, args, reply),
        C::Persist => deadline::persist(cx, slots, args, reply),
        C::Rename => key::rename(cx, slots, args, reply),
        C::RenameNx => key::renamenx(cx, slots, args, reply),
        C::Sort => sort::sort(cx, slots, args, reply),
        C::SortRo => sort::sort_ro(cx, slots, args, reply),
        C::Ttl => deadline::ttl(cx, slots, args, reply),
        C::Type => key::type_of(cx, slots, args, reply),
        C::HDel => elements::remove::<Hash>(cx, slots, args, reply),
        C::HGet => hash::hget(cx, slots, args, reply),
        C::HGetAll => hash::hgetall(cx, slots, args, reply),
        C::HGetDel => hash::hgetdel(cx, slots, args, reply),
        C::HGetEx => hash::hgetex(cx, slots, args, reply),
        C::HSetEx => hash::hsetex(cx, slots, args, reply),
        C::HLen => hash::hlen(cx, slots, args, reply),
        C::HMGet => hash::hmget(cx, slots, args, reply),
        C::HMSet => hash::hmset(cx, slots, args, reply),
        C::HExists => hash::hexists(cx, slots, args, reply),
        C::HIncrBy => hash::hincrby(cx, slots, args, reply),
        C::HIncrByFloat => hash::hincrbyfloat(cx, slots, args, reply),
        C::HKeys => hash::hkeys(cx, slots, args, reply),
        C::HRandField => hash::hrandfield(cx, slots, args, reply),
        C::HSetNx => hash::hsetnx(cx, slots, args, reply),
        C::HStrLen => hash::hstrlen(cx, slots, args, reply),
        C::HVals => hash::hvals(cx, slots, args, reply),
        C::HExpire => hash::hexpire(cx, slots, args, reply, &Form::seconds("hexpire")),
        C::HExpireAt => hash::hexpire(cx, slots, args, reply, &Form::at_seconds("hexpireat")),
        C::HExpireTime => hash::hexpiretime(cx, slots, args, reply),
        C::HPExpire => hash::hexpire(cx, slots, args, reply, &Form::millis("hpexpire")),
        C::HPExpireAt => hash::hexpire(cx, slots, args, reply, &Form::at_millis("hpexpireat")),
        C::HPExpireTime => hash::hpexpiretime(cx, slots, args, reply),
        C::HPTtl => hash::hpttl(cx, slots, args, reply),
        C::HPersist => hash::hpersist(cx, slots, args, reply),
        C::HTtl => hash::httl(cx, slots, args, reply),
        C::HScan => hash::hscan(cx, slots, args, reply),
        C::HSet => hash::hset(cx, slots, args, reply),
        C::LIndex => list::middle::lindex(cx, slots, args, reply),
        C::LInsert => list::middle::linsert(cx, slots, args, reply),
        C::LLen => elements::count::<List>(cx, slots, args, reply),
        C::LMove => list::transfer::lmove(cx, slots, args, reply),
        C::LMoveM => list::batch::lmovem(cx, slots, args, reply),
        C::LMPop => list::transfer::lmpop(cx, slots, args, reply),
        C::LPop => list::pop(End::Left, cx, slots, args, reply),
        C::LPos => list::search::lpos(cx, slots, args, reply),
        C::LPush => list::push(End::Left, cx, slots, args, reply),
        C::LPushX => list::push_if_there(End::Left, cx, slots, args, reply),
        C::LRange => list::lrange(cx, slots, args, reply),
        C::LRem => list::middle::lrem(cx, slots, args, reply),
        C::LSet => list::middle::lset(cx, slots, args, reply),
        C::LTrim => list::middle::ltrim(cx, slots, args, reply),
        C::RPop => list::pop(End::Right, cx, slots, args, reply),
        C::RPopLPush => list::transfer::rpoplpush(cx, slots, args, reply),
        C::RPush => list::push(End::Right, cx, slots, args, reply),
        C::RPushX => list::push_if_there(End::Right, cx, slots, args, reply),
        C::SAdd => set::sadd(cx, slots, args, reply),
        C::SCard => elements::count::<Set>(cx, slots, args, reply),
        C::SDiff => set::algebra::combine(Operation::Difference, cx, slots, args, reply),
        C::SDiffStore => set::algebra::store(Operation::Difference, cx, slots, args, reply),
        C::SInter => set::algebra::combine(Operation::Intersection, cx, slots, args, reply),
        C::SInterCard => set::algebra::cardinality(Operation::Intersection, cx, slots, args, reply),
        C::SDiffCard => set::algebra::cardinality(Operation::Difference, cx, slots, args, reply),
        C::SUnionCard => set::algebra::cardinality(Operation::Union, cx, slots, args, reply),
        C::SInterStore => set::algebra::store(Operation::Intersection, cx, slots, args, reply),
        C::SIsMember => set::sismember(cx, slots, args, reply),
        C::SMembers => set::smembers(cx, slots, args, reply),
        C::SMIsMember => set::smismember(cx, slots, args, reply),
        C::SMove => set::smove(cx, slots, args, reply),
        C::SPop => set::random::spop(cx, slots, args, reply),
        C::SRandMember => set::random::srandmember(cx, slots, args, reply),
        C::SRem => elements::remove::<Set>(cx, slots, args, reply),
        C::SScan => set::sscan(cx, slots, args, reply),
        C::SUnion => set::algebra::combine(Operation::Union, cx, slots, args, reply),
        C::SUnionStore => set::algebra::store(Operation::Union, cx, slots, args, reply),
        C::GeoAdd => geo::geoadd(cx, slots, args, reply),
        C::GeoDist => geo::geodist(cx, slots, args, reply),
        C::GeoHash => geo::geohash(cx, slots, args, reply),
        C::GeoPos => geo::geopos(cx, slots, args, reply),
        C::GeoRadius => geo::search(geo::Form::RADIUS, cx, slots, args, reply),
        C::GeoRadiusByMember => geo::search(geo::Form::BY_MEMBER, cx, slots, args, reply),
        C::GeoRadiusByMemberRo => geo::search(geo::Form::BY_MEMBER_RO, cx, slots, args, reply),
        C::GeoRadiusRo => geo::search(geo::Form::RADIUS_RO, cx, slots, args, reply),
        C::GeoSearch => geo::search(geo::Form::SEARCH, cx, slots, args, reply),
        C::GeoSearchStore => geo::search(geo::Form::SEARCH_STORE, cx, slots, args, reply),
        C::XAck => stream::pending::xack(cx, slots, args, reply),
        C::XAckDel => stream::delete::delete(Some(args.at(2)), cx, slots, args, reply),
        C::XAdd => stream::write::xadd(cx, slots, args, reply),
        C::XAutoClaim => stream::pending::xautoclaim(cx, slots, args, reply),
        C::XClaim => stream::pending::xclaim(cx, slots, args, reply),
        C::XDel => stream::write::xdel(cx, slots, args, reply),
        C::XDelEx => stream::delete::delete(None, cx, slots, args, reply),
        C::XGroupCreate => stream::group::create(cx, slots, args, reply),
        C::XGroupCreateConsumer => stream::group::createconsumer(cx, slots, args, reply),
        C::XGroupDelConsumer => stream::group::delconsumer(cx, slots, args, reply),
        C::XGroupDestroy => stream::group::destroy(cx, slots, args, reply),
        C::XGroupSetId => stream::group::setid(cx, slots, args, reply),
        C::XInfoConsumers => stream::info::consumers(cx, slots, args, reply),
        C::XInfoGroups => stream::info::groups(cx, slots, args, reply),
        C::XInfoStream => stream::info::stream(cx, slots, args, reply),
        C::XLen => elements::count::<Stream>(cx, slots, args, reply),
        C::XNack => stream::nack::xnack(cx, slots, args, reply),
        C::XPending => stream::pending::xpending(cx, slots, args, reply),
        C::XRange => stream::xrange(false, cx, slots, args, reply),
        C::XRevRange => stream::xrange(true, cx, slots, args, reply),
        C::XCfgSet => stream::idempotent::xcfgset(cx, slots, args, reply),
        C::XIdmpRecord => stream::idempotent::xidmprecord(cx, slots, args, reply),
        C::XSetId => stream::write::xsetid(cx, slots, args, reply),
        C::XTrim => stream::write::xtrim(cx, slots, args, reply),
        C::ZAdd => sorted_set::add(sorted_set::AddOptions::NONE, cx, slots, args, reply),
        C::ZCard => elements::count::<SortedSet>(cx, slots, args, reply),
        C::ZCount => sorted_set::count(By::Score, cx, slots, args, reply),
        C::ZDiff => sorted_set::combine(Operation::Difference, Use::Reply, cx, slots, args, reply),
        C::ZDiffStore => sorted_set::combine(Operation::Difference, Use::Store, cx, slots, args, reply),
        C::ZIncrBy => sorted_set::add(sorted_set::AddOptions::INCREMENT, cx, slots, args, reply),
        C::ZInter => sorted_set::combine(Operation::Intersection, Use::Reply, cx, slots, args, reply),
        C::ZInterCard => sorted_set::combine(Operation::Intersection, Use::Count, cx, slots, args, reply),
        C::ZInterStore => sorted_set::combine(Operation::Intersection, Use::Store, cx, slots, args, reply),
        C::ZLexCount => sorted_set::count(By::Lex, cx, slots, args, reply),
        C::ZMPop => sorted_set::zmpop(cx, slots, args, reply),
        C::ZMScore => sorted_set::zmscore(cx, slots, args, reply),
        C::ZPopMax => sorted_set::pop(Extreme::Highest, cx, slots, args, reply),
        C::ZPopMin => sorted_set::pop(Extreme::Lowest, cx, slots, args, reply),
        C::ZRandMember => sorted_set::zrandmember(cx, slots, args, reply),
        C::ZRange => sorted_set::range(sorted_set::Form::OPEN, cx, slots, args, reply),
        C::ZRangeByLex => sorted_set::range(sorted_set::Form::named(By::Lex, false), cx, slots, args, reply),
        C::ZRangeByScore => {
            sorted_set::range(sorted_set::Form::named(By::Score, false), cx, slots, args, reply)
        }
        C::ZRangeStore => sorted_set::zrangestore(cx, slots, args, reply),
        C::ZRank => sorted_set::rank(Extreme::Lowest, cx, slots, args, reply),
        C::ZRem => elements::remove::<SortedSet>(cx, slots, args, reply),
        C::ZRemRangeByLex => sorted_set::remove(By::Lex, cx, slots, args, reply),
        C::ZRemRangeByRank => sorted_set::remove(By::Index, cx, slots, args, reply),
        C::ZRemRangeByScore => sorted_set::remove(By::Score, cx, slots, args, reply),
        C::ZRevRange => sorted_set::range(sorted_set::Form::named(By::Index, true), cx, slots, args, reply),
        C::ZRevRangeByLex => {
            sorted_set::range(sorted_set::Form::named(By::Lex, true), cx, slots, args, reply)
        }
        C::ZRevRangeByScore => {
            sorted_set::range(sorted_set::Form::named(By::Score, true), cx, slots, args, reply)
        }
        C::ZRevRank => sorted_set::rank(Extreme::Highest, cx, slots, args, reply),
        C::ZScan => sorted_set::zscan(cx, slots, args, reply),
        C::ZScore => sorted_set::zscore(cx, slots, args, reply),
        C::ZUnion => sorted_set::combine(Operation::Union, Use::Reply, cx, slots, args, reply),
        C::ZUnionStore => sorted_set::combine(Operation::Union, Use::Store, cx, slots, args, reply),
        C::JsonArrAppend => json::run(command, json::array::append, cx, slots, args, reply),
        C::JsonArrIndex => json::run(command, json::array::index, cx, slots, args, reply),
        C::JsonArrInsert => json::run(command, json::array::insert, cx, slots, args, reply),
        C::JsonArrLen => json::run(command, json::read::arrlen, cx, slots, args, reply),
        C::JsonArrPop => json::run(command, json::array::pop, cx, slots, args, reply),
        C::JsonArrTrim => json::run(command, json::array::trim, cx, slots, args, reply),
        C::JsonClear => json::run(command, json::set::clear, cx, slots, args, reply),
        C::JsonDebugMemory => json::run(command, json::read::memory, cx, slots, args, reply),
        C::JsonDel | C::JsonForget => json::run(command, json::set::delete, cx, slots, args, reply),
        C::JsonGet => json::run(command, json::text::get, cx, slots, args, reply),
        C::JsonMerge => json::run(command, json::set::merge, cx, slots, args, reply),
        C::JsonMGet => json::run(command, json::text::mget, cx, slots, args, reply),
        C::JsonMSet => json::run(command, json::mset::mset, cx, slots, args, reply),
        C::JsonNumIncrBy => json::run(command, json::scalar::add, cx, slots, args, reply),
        C::JsonNumMultBy => json::run(command, json::scalar::multiply, cx, slots, args, reply),
        C::JsonNumPowBy => json::run(command, json::scalar::power, cx, slots, args, reply),
        C::JsonObjKeys => json::run(command, json::read::objkeys, cx, slots, args, reply),
        C::JsonObjLen => json::run(command, json::read::objlen, cx, slots, args, reply),
        C::JsonResp => json::run(command, json::read::resp, cx, slots, args, reply),
        C::JsonSet => json::run(command, json::set::set, cx, slots, args, reply),
        C::JsonStrAppend => json::run(command, json::scalar::append, cx, slots, args, reply),
        C::JsonStrLen => json::run(command, json::read::strlen, cx, slots, args, reply),
        C::JsonToggle => json::run(command, json::scalar::toggle, cx, slots, args, reply),
        C::JsonType => json::run(command, json::read::type_name, cx, slots, args, reply),
        C::BfAdd => bloom::write::add(cx, slots, args, reply),
        C::BfCard => bloom::card(cx, slots, args, reply),
        C::BfDebug => bloom::debug(cx, slots, args, reply),
        C::BfExists => bloom::exists(cx, slots, args, reply),
        C::BfInfo => bloom::info(cx, slots, args, reply),
        C::BfInsert => bloom::write::insert(cx, slots, args, reply),
        C::BfLoadChunk => bloom::write::loadchunk(cx, slots, args, reply),
        C::BfMAdd => bloom::write::madd(cx, slots, args, reply),
        C::BfMExists => bloom::mexists(cx, slots, args, reply),
        C::BfReserve => bloom::write::reserve(cx, slots, args, reply),
        C::BfScanDump => bloom::scandump(cx, slots, args, reply),
    }
}
