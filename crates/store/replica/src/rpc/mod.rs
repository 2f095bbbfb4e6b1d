//! Provides the per-request building blocks that the gRPC services, the HTTP handlers and watches share.

pub(crate) mod deadline;
pub(crate) mod framing;
pub(crate) mod leader_loss;
pub(crate) mod methods;
pub(crate) mod response_budget;
pub(crate) mod size_limit;

/// The result of a gRPC method.
pub(crate) type Reply<T> = Result<tonic::Response<T>, tonic::Status>;
