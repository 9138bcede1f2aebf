//! Changes of the cluster, as operators type them. A single member gets a learner, which never starts, and continues to
//! serve.
//!
//! No URL is added twice, because etcd derives a member's id from its URLs and the current second, and refuses the id
//! of a removed member.

use super::Case;
use super::Compare::{All, Code, Stdout};

/// `$MEMBER` is the last added member, `$SELF` the asked one.
pub(crate) const CASES: &[Case] = &[
    Case("member add", "", All),
    Case("member add x", "", All),
    Case("member add x http://127.0.0.1:9", "", All),
    Case("member add x --peer-urls=127.0.0.1:9", "", Stdout),
    Case("member add x --peer-urls=http://127.0.0.1:9 --learner", "", All),
    // Another list, because etcd derives ids from the list and the current second.
    Case("member add y --peer-urls=http://127.0.0.1:9,http://127.0.0.1:6 --learner", "", All),
    Case("member add y --peer-urls=http://127.0.0.1:8 --learner", "", All),
    Case("member update", "", All),
    Case("member update zz --peer-urls=http://127.0.0.1:7", "", All),
    Case("member update $MEMBER", "", All),
    Case("member update 1234 --peer-urls=http://127.0.0.1:7", "", All),
    Case("member update $MEMBER --peer-urls=http://127.0.0.1:7", "", All),
    Case("member update $MEMBER --peer-urls=http://127.0.0.1:6 -w json", "", All),
    Case("member promote", "", All),
    Case("member promote zz", "", All),
    Case("member promote 1234", "", All),
    Case("member promote $MEMBER", "", All),
    Case("member remove", "", All),
    Case("member remove zz", "", All),
    Case("member remove 1234", "", All),
    Case("member remove $SELF", "", All),
    Case("member remove $MEMBER", "", All),
    Case("member remove $MEMBER", "", All),
    Case("member add x --peer-urls=http://127.0.0.1:9,http://127.0.0.1:8 --learner", "", All),
    Case("member remove $MEMBER -w json", "", All),
    Case("member add x --peer-urls=http://127.0.0.1:5 --learner", "", All),
    Case("member remove $MEMBER -w protobuf", "", All),
    Case("member add x --peer-urls=http://127.0.0.1:4 --learner -w json", "", All),
    Case("move-leader", "", All),
    Case("move-leader zz", "", All),
    Case("move-leader 1234", "", All),
    Case("move-leader $SELF", "", All),
    Case("move-leader $SELF -w json", "", All),
    Case("move-leader $SELF -w protobuf", "", All),
    Case("move-leader $SELF -w table", "", All),
    Case("alarm", "", Code),
    Case("alarm list", "", All),
    Case("alarm list x", "", All),
    Case("alarm list -w json", "", All),
    Case("alarm list -w fields", "", All),
    Case("alarm list -w protobuf", "", All),
    Case("alarm list -w table", "", All),
    Case("alarm disarm", "", All),
    Case("alarm disarm x", "", All),
    Case("alarm disarm -w json", "", All),
    Case("defrag", "", All),
    Case("defrag --cluster", "", All),
    Case("defrag ignored", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms defrag", "", All),
];
