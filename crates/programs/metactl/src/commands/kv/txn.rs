//! Implements `metactl txn`: runs a transaction in etcdctl's text format.

use std::io::Read as _;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
    store::Store,
};
use etcd_api::{convert::txn_to_wire, pb::etcdserverpb as pb};
use pb::response_op::Response;
use serde_json::{Value, json};

use crate::txn_text;

const EXAMPLES: &str =
    "The transaction has three sections: compares, success requests and failure requests. Write one item per line, and
separate the sections with an empty line.

Example:
  printf 'mod(\"a\") > \"0\"\\n\\nput a 2\\n\\nput a 1\\n\\n' | metactl txn";

/// Run a transaction that is read from stdin.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TxnCommand {}

impl TxnCommand {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let mut bytes = Vec::new();
        std::io::stdin().lock().read_to_end(&mut bytes)?;
        let text = syntax::text::decode(&bytes).map_err(|error| Failure::usage(format!("stdin: {error}")))?;
        // Some editors end lines with CR alone.
        let text = if text.contains('\n') { text } else { text.replace('\r', "\n").into() };
        let txn = txn_text::parse(&text).map_err(Failure::usage)?;
        let store = Store::connect(globals).await?;
        let check_command = if txn.is_read_only() { "" } else { "get KEY" };
        let reply = store.call(check_command, store.kv().txn(txn_to_wire(txn))).await?;
        print(globals, &reply)?;
        Ok(OK)
    }
}

fn print(globals: &Globals, reply: &pb::TxnResponse) -> std::io::Result<()> {
    if globals.json() {
        let responses: Vec<_> =
            reply.responses.iter().filter_map(|it| it.response.as_ref()).map(as_json).collect();
        return show::json_line(&json!({
            "header": show::header(reply.header.as_ref()),
            "succeeded": reply.succeeded,
            "responses": responses,
        }));
    }
    show::line(outcome(reply.succeeded))?;
    for response in reply.responses.iter().filter_map(|it| it.response.as_ref()) {
        show::line("")?;
        match response {
            Response::ResponseRange(range) => {
                for kv in &range.kvs {
                    show::bytes_line(&kv.key)?;
                    show::bytes_line(&kv.value)?;
                }
            }
            Response::ResponsePut(_) => show::line("OK")?,
            Response::ResponseDeleteRange(delete) => show::line(delete.deleted)?,
            Response::ResponseTxn(inner) => show::line(outcome(inner.succeeded))?,
        }
    }
    Ok(())
}

fn outcome(succeeded: bool) -> &'static str {
    if succeeded { "SUCCESS" } else { "FAILURE" }
}

fn as_json(response: &Response) -> Value {
    match response {
        Response::ResponseRange(range) => {
            let kvs: Vec<_> = range.kvs.iter().map(show::key_value).collect();
            json!({ "response_range": { "kvs": kvs, "count": range.count } })
        }
        Response::ResponsePut(_) => json!({ "response_put": {} }),
        Response::ResponseDeleteRange(delete) => {
            json!({ "response_delete_range": { "deleted": delete.deleted } })
        }
        Response::ResponseTxn(inner) => json!({ "response_txn": { "succeeded": inner.succeeded } }),
    }
}
