//! The released enums of commands. They are exhaustive, so neither their variants nor the order of those may change.

use crate::commands as current;

/// Declares an enum whose variants all exist in the current enum of the same name.
macro_rules! frozen {
    ($(#[$doc:meta])* $name:ident: $($variant:ident)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[expect(missing_docs, reason = "the names are those of the command reference")]
        pub enum $name {
            $($variant,)*
        }

        impl $name {
            #[inline]
            pub(super) fn current(self) -> current::$name {
                match self {
                    $(Self::$variant => current::$name::$variant,)*
                }
            }

            #[inline]
            pub(super) fn of(current: current::$name) -> Option<Self> {
                // With `Some`, the last arm is reachable even while both enums have the same variants.
                match Some(current) {
                    $(Some(current::$name::$variant) => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

frozen! {
    /// Commands on keys of known slots: run by the engine under the locks of those slots.
    DataCommand:
    Append BitCount BitField BitFieldRo BitOp BitPos Decr DecrBy DelEx DelIfEq Digest Get GetBit GetDel GetEx
    GetRange GetSet Incr IncrBy IncrByFloat Lcs MGet MSet MSetEx MSetNx PSetEx Set SetBit SetEx SetNx SetRange
    StrLen SubStr PfAdd PfCount PfDebug PfMerge Copy Del Dump Exists Expire ExpireAt ExpireTime Move
    MemoryUsage ObjectEncoding ObjectFreq ObjectIdleTime ObjectRefCount PExpire PExpireAt PExpireTime PTtl
    Persist Rename RenameNx Restore RestoreAsking Sort SortRo Touch Ttl Type Unlink HDel HExists HExpire
    HExpireAt HExpireTime HGet HGetAll HGetDel HGetEx HIncrBy HIncrByFloat HKeys HLen HMGet HMSet HPExpire
    HPExpireAt HPExpireTime HPTtl HPersist HRandField HScan HSet HSetEx HSetNx HStrLen HTtl HVals LIndex
    LInsert BLMPop BLMove BLPop BRPop BRPopLPush LLen LMove LMPop LPop LPos LPush LPushX LRange LRem LSet
    LTrim RPop RPopLPush RPush RPushX SAdd SCard SDiff SDiffStore SInter SInterCard SInterStore SIsMember
    SMembers SMIsMember SMove SPop SRandMember SRem SScan SUnion SUnionStore GeoAdd GeoDist GeoHash GeoPos
    GeoRadius GeoRadiusByMember GeoRadiusByMemberRo GeoRadiusRo GeoSearch GeoSearchStore BZMPop BZPopMax
    BZPopMin ZAdd ZCard ZCount ZDiff ZDiffStore ZIncrBy ZInter ZInterCard ZInterStore ZLexCount ZMPop ZMScore
    ZPopMax ZPopMin ZRandMember ZRange ZRangeByLex ZRangeByScore ZRangeStore ZRank ZRem ZRemRangeByLex
    ZRemRangeByRank ZRemRangeByScore ZRevRange ZRevRangeByLex ZRevRangeByScore ZRevRank ZScan ZScore ZUnion
    ZUnionStore XAck XAckDel XAdd XAutoClaim XClaim XDel XDelEx XGroupCreate XGroupCreateConsumer
    XGroupDelConsumer XGroupDestroy XGroupSetId XInfoConsumers XInfoGroups XInfoStream XLen XNack XPending
    XRange XRead XReadGroup XRevRange XSetId XTrim
}

frozen! {
    /// Commands on a whole database: run by the engine, which locks slot after slot.
    KeyspaceCommand:
    DbSize FlushAll FlushDb Keys RandomKey Scan ClusterScan SwapDb
}

frozen! {
    /// Commands on the connection, the server or the cluster: run by the node.
    NodeCommand:
    Auth ClientCaching ClientCapa ClientDurability ClientGetName ClientGetRedir ClientHelp ClientId ClientInfo
    ClientKill ClientList ClientNoEvict ClientNoTouch ClientPause ClientReply ClientSetInfo ClientSetName
    ClientTracking ClientTrackingInfo ClientUnblock ClientUnpause Echo Hello Ping Quit Reset Select AclCat
    AclDelUser AclDryRun AclGenPass AclGetUser AclHelp AclList AclLoad AclLog AclSave AclSetUser AclUsers
    AclWhoAmI Command CommandCount CommandDocs CommandGetKeys CommandGetKeysAndFlags CommandHelp CommandInfo
    CommandList ConfigGet ConfigHelp ConfigResetStat ConfigRewrite ConfigSet Debug Info HotKeysGet HotKeysHelp
    HotKeysReset HotKeysStart HotKeysStop LatencyDoctor LatencyGraph LatencyHelp LatencyHistogram
    LatencyHistory LatencyLatest LatencyReset Lolwut MemoryDoctor MemoryHelp MemoryMallocStats MemoryPurge
    MemoryStats ModuleHelp ModuleList Monitor Migrate ObjectHelp PfSelfTest Shutdown CommandlogGet
    CommandlogHelp CommandlogLen CommandlogReset SlowlogGet SlowlogHelp SlowlogLen SlowlogReset Time Wait
    WaitAof XGroupHelp XInfoHelp BgRewriteAof BgSave LastSave PSync ReplConf ReplicaOf Role Failover Save
    SlaveOf Sync PSubscribe PUnsubscribe Publish PubsubChannels PubsubHelp PubsubNumPat PubsubNumSub
    PubsubShardChannels PubsubShardNumSub SPublish SSubscribe SUnsubscribe Subscribe Unsubscribe Asking
    ClusterAcceptCopy ClusterAddSlots ClusterAddSlotsRange ClusterBumpEpoch ClusterCancelSlotMigrations
    ClusterCountFailureReports ClusterCountKeysInSlot ClusterDelSlots ClusterDelSlotsRange ClusterFailover
    ClusterFlushSlots ClusterForceEmpty ClusterForget ClusterGetKeysInSlot ClusterGetSlotMigrations
    ClusterHelp ClusterImport ClusterInfo ClusterKeySlot ClusterLinks ClusterMeet ClusterMigrateSlots
    ClusterMyId ClusterMyShardId ClusterNode ClusterNodes ClusterRebalance ClusterRecover ClusterReplicas
    ClusterReplicate ClusterReset ClusterSaveConfig ClusterSetConfigEpoch ClusterSetSlot ClusterShards
    ClusterSlaves ClusterSlotStats ClusterSlots ReadOnly ReadWrite FunctionDelete FunctionDump FunctionFlush
    FunctionKill FunctionLoad FunctionRestore FunctionStats FunctionHelp FunctionList ScriptDebug ScriptExists
    ScriptFlush ScriptHelp ScriptKill ScriptShow
}

frozen! {
    /// Commands of transactions: they decide when other commands run.
    TransactionCommand:
    Discard Exec Multi Unwatch Watch
}

frozen! {
    /// Commands that compile scripts and run them; scripts run other commands.
    ScriptCommand:
    Eval EvalRo EvalSha EvalShaRo FCall FCallRo Load
}

frozen! {
    /// The group a command belongs to in the documentation.
    Group:
    Generic String Bitmap HyperLogLog List Set SortedSet Geo Stream Hash PubSub Transactions Connection Server
    Scripting Cluster
}

impl DataCommand {
    /// The handler that all commands of modules share with PFDEBUG, because this enum cannot grow.
    pub const MODULE: Self = Self::PfDebug;
}

/// Who runs a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Handler {
    /// The engine, under the locks of the keys' slots.
    Data(DataCommand),
    /// The engine, over a whole database.
    Keyspace(KeyspaceCommand),
    /// The node.
    Node(NodeCommand),
    /// The dispatch of commands itself: it queues them and runs them together.
    Transaction(TransactionCommand),
    /// The dispatch of commands: the script says which.
    Script(ScriptCommand),
    /// Nobody: a container whose subcommands are commands (`CLUSTER`).
    Container,
}

impl Handler {
    /// An upper bound of [`Self::index`], for tables with an entry per command.
    pub const INDEXES: u16 = 640;

    /// A number that is unique among handlers; [`CommandSpec::index`](super::CommandSpec::index) is among rows. Not stable between releases.
    #[inline]
    pub fn index(self) -> u16 {
        let index = match self {
            Self::Data(command) => command as u16,
            Self::Keyspace(command) => 320 + command as u16,
            Self::Transaction(command) => 352 + command as u16,
            Self::Script(command) => 368 + command as u16,
            Self::Node(command) => 384 + command as u16,
            Self::Container => Self::INDEXES - 1,
        };
        index.min(Self::INDEXES - 1)
    }
}
