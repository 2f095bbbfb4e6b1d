//! Tests the dispatcher's compatibility with Flink's REST API. The tests replay exchanges recorded from real clusters,
//! call every path that Flink has, and check the responses for the dispatcher's own jobs.

mod client;
mod compare;
mod differences;
mod paths;
mod recordings;
mod replay;
mod responses;
