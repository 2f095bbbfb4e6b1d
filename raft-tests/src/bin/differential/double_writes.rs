//! Detects transactions that write a key twice, which Metastore rejects but etcd accepts. The differential test,
//! which sends the same random requests to both stores, skips these transactions.
//!
//! etcd misses the overlap of a put and a delete in two cases. In the first, the delete's range has no upper bound. In
//! the second, the put is in one nested transaction and the delete is in a later one.

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use pb::request_op::Request;

/// The puts and deletes of a list of operations, in both branches of nested transactions.
#[derive(Default)]
struct Writes<'a> {
    puts: Vec<&'a Bytes>,
    deletes: Vec<&'a pb::DeleteRangeRequest>,
}

/// True if etcd may overlook that the transaction writes a key twice.
pub(crate) fn writes_twice(txn: &pb::TxnRequest) -> bool {
    [&txn.success, &txn.failure].into_iter().any(|branch| branch_writes_twice(branch))
}

fn branch_writes_twice(branch: &[pb::RequestOp]) -> bool {
    let all = Writes::from_branch(branch);
    if !all.puts.is_empty() && all.deletes.iter().any(|delete| delete.range_end == "\0") {
        return true; // A `range_end` of "\0" means no upper bound.
    }
    let nested = || {
        branch
            .iter()
            .filter_map(|op| if let Some(Request::RequestTxn(txn)) = &op.request { Some(txn) } else { None })
    };
    let mut earlier_puts: Vec<&Bytes> = Vec::new();
    for txn in nested() {
        let writes = Writes::from_txn(txn);
        if earlier_puts.iter().any(|put| writes.deletes.iter().any(|delete| covers(delete, put))) {
            return true;
        }
        earlier_puts.extend(writes.puts);
    }
    nested().any(writes_twice)
}

fn covers(delete: &pb::DeleteRangeRequest, key: &Bytes) -> bool {
    *key == delete.key || (*key > delete.key && *key < delete.range_end)
}

impl<'a> Writes<'a> {
    fn from_branch(branch: &'a [pb::RequestOp]) -> Self {
        let mut writes = Self::default();
        for op in branch {
            match &op.request {
                Some(Request::RequestPut(put)) => writes.puts.push(&put.key),
                Some(Request::RequestDeleteRange(delete)) => writes.deletes.push(delete),
                Some(Request::RequestTxn(txn)) => writes.add(Self::from_txn(txn)),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
        writes
    }

    fn from_txn(txn: &'a pb::TxnRequest) -> Self {
        let mut writes = Self::from_branch(&txn.success);
        writes.add(Self::from_branch(&txn.failure));
        writes
    }

    fn add(&mut self, other: Self) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}
