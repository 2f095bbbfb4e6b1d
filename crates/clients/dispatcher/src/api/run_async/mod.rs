//! Handles `/run-async`: submits, lists, inspects and deletes asynchronous runs.

#[doc(alias = "DeleteJarRunAsyncHandler")]
pub(crate) mod delete;
pub(crate) mod history;
#[doc(alias = "ListJarRunAsyncHandler")]
pub(crate) mod list;
mod plain_list;
pub(crate) mod response;
#[doc(alias = "StatusJarRunAsyncHandler")]
pub(crate) mod status;
#[doc(alias = "SubmitJarRunAsyncHandler")]
pub(crate) mod submit;
