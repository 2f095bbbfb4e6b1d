//! Flink's REST contract against a dispatcher: every recorded exchange of real clusters, every path that Flink has, and
//! what our own answers on those paths say.

mod answers;
mod client;
mod compare;
mod differences;
mod paths;
mod recordings;
mod replay;
