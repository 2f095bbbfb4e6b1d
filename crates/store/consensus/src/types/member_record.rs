//! Defines how members are encoded in log entries, checkpoints and peer messages. A format change needs a new struct.
//!
//! Version 1 cannot express slot claims or permanent learners. It is written whenever neither is present.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::codec::CodecError;
use serde::{Deserialize, Serialize};

use super::Membership;
use super::member::Member;

/// A member in the format of feature level 1. Replicas also use it to advertise their name and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct MemberV1 {
    pub(crate) name: String,
    pub(crate) peer_addr: String,
    pub(crate) client_addr: String,
}

/// A member with its slot claim and learner flag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberV2 {
    at: MemberV1,
    claim: u64,
    stays_learner: bool,
}

/// A membership whose members are encoded as `M`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipOf<M> {
    /// The voters; two sets during joint consensus.
    configs: Vec<BTreeSet<u64>>,
    /// Every member, learners included.
    nodes: BTreeMap<u64, M>,
}

/// A membership in the oldest format that can represent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Record {
    V1(MembershipOf<MemberV1>),
    V2(MembershipOf<MemberV2>),
}

impl From<&Member> for MemberV1 {
    fn from(member: &Member) -> Self {
        let Member { name, peer_addr, client_addr, .. } = member.clone();
        Self { name, peer_addr, client_addr }
    }
}

impl From<MemberV1> for Member {
    fn from(MemberV1 { name, peer_addr, client_addr }: MemberV1) -> Self {
        Self { name, peer_addr, client_addr, ..Self::default() }
    }
}

impl From<&Member> for MemberV2 {
    fn from(member: &Member) -> Self {
        Self { at: member.into(), claim: member.claim, stays_learner: member.stays_learner }
    }
}

impl From<MemberV2> for Member {
    fn from(MemberV2 { at, claim, stays_learner }: MemberV2) -> Self {
        Self { claim, stays_learner, ..at.into() }
    }
}

impl From<&Membership> for Record {
    fn from(membership: &Membership) -> Self {
        let plain = |member: &Member| Member::from(MemberV1::from(member)) == *member && !member.is_vacant();
        if membership.nodes().all(|(_, member)| plain(member)) {
            Self::V1(to_record(membership))
        } else {
            Self::V2(to_record(membership))
        }
    }
}

fn to_record<M: for<'a> From<&'a Member>>(membership: &Membership) -> MembershipOf<M> {
    let nodes = membership.nodes().map(|(id, member)| (*id, M::from(member))).collect();
    MembershipOf { configs: membership.get_joint_config().clone(), nodes }
}

impl TryFrom<Record> for Membership {
    type Error = CodecError;

    fn try_from(record: Record) -> Result<Self, CodecError> {
        match record {
            Record::V1(record) => record.try_into(),
            Record::V2(record) => record.try_into(),
        }
    }
}

impl<M: Into<Member>> TryFrom<MembershipOf<M>> for Membership {
    type Error = CodecError;

    fn try_from(record: MembershipOf<M>) -> Result<Self, CodecError> {
        if record.configs.is_empty() && record.nodes.is_empty() {
            return Ok(Self::default());
        }
        let nodes: BTreeMap<u64, Member> =
            record.nodes.into_iter().map(|(id, member)| (id, member.into())).collect();
        Self::new(record.configs, nodes).map_err(|e| CodecError::Body(e.to_string()))
    }
}
