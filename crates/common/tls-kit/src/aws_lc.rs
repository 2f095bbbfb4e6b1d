//! Wraps the X.509 functions of AWS-LC, which reads the certificates that webpki does not.

use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::net::IpAddr;
use std::ptr::{self, NonNull};

use aws_lc_sys as sys;
use rustls::pki_types::{ServerName, UnixTime};

/// Names are taken from the subject alternative names only, as in Go and webpki.
const HOST_FLAGS: u32 = sys::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT as u32;
/// The anchor need not be self-signed, and policy constraints are enforced.
const VERIFY_FLAGS: i32 =
    sys::X509_V_FLAG_PARTIAL_CHAIN | sys::X509_V_FLAG_TRUSTED_FIRST | sys::X509_V_FLAG_POLICY_CHECK;

/// An object of the library, and the function that frees it.
struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    fn get(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: this is the only owner. The error queue is per thread, and nothing reads it.
        unsafe {
            (self.1)(self.get());
            sys::ERR_clear_error();
        }
    }
}

/// A list that borrows its certificates.
struct Stack<'a>(Owned<sys::OPENSSL_STACK>, PhantomData<&'a ()>);

impl<'a> Stack<'a> {
    fn new(certificates: &'a [Certificate<'_>]) -> Option<Self> {
        // SAFETY: `OPENSSL_sk_free` frees only the list, and `'a` keeps the elements alive.
        unsafe {
            let stack = Owned(NonNull::new(sys::OPENSSL_sk_new_null())?, sys::OPENSSL_sk_free);
            let is_filled =
                certificates.iter().all(|it| sys::OPENSSL_sk_push(stack.get(), it.x509.get().cast()) != 0);
            is_filled.then_some(Self(stack, PhantomData))
        }
    }
}

/// Why a certificate has no valid path to an anchor.
pub(crate) enum Failure {
    /// The anchor did not sign the chain.
    UnknownIssuer,
    /// The leaf's subject is its issuer, which AWS-LC takes for a self-signed certificate.
    SelfIssued,
    /// An issuer is not marked as a CA.
    NotCa,
    /// Any other cause, in the library's words.
    Invalid(String),
}

impl Failure {
    fn of(code: c_int) -> Self {
        match code {
            sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
            | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            | sys::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
            | sys::X509_V_ERR_CERT_SIGNATURE_FAILURE => Self::UnknownIssuer,
            sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT => Self::SelfIssued,
            sys::X509_V_ERR_INVALID_CA => Self::NotCa,
            _ => {
                // SAFETY: the function returns a static string for every code.
                let text = unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(code.into())) };
                Self::Invalid(text.to_string_lossy().into_owned())
            }
        }
    }
}

/// A certificate as AWS-LC has parsed it.
pub(crate) struct Certificate<'a> {
    x509: Owned<sys::X509>,
    der: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Returns `None` unless `der` is exactly one certificate.
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let (mut cursor, length) = (der.as_ptr(), der.len().try_into().ok()?);
        // SAFETY: the function reads at most `length` bytes, and copies what it keeps.
        let x509 = unsafe { sys::d2i_X509(ptr::null_mut(), &raw mut cursor, length) };
        let x509 = Owned(NonNull::new(x509)?, sys::X509_free);
        (cursor == der.as_ptr_range().end).then_some(Self { x509, der })
    }

    /// Whether the certificate's own key verifies its signature.
    pub(crate) fn is_self_signed(&self) -> bool {
        // SAFETY: the key belongs to the certificate, which outlives both calls.
        unsafe {
            let key = sys::X509_get0_pubkey(self.x509.get());
            !key.is_null() && sys::X509_verify(self.x509.get(), key) == 1
        }
    }

    /// Whether a subject alternative name matches `name`.
    pub(crate) fn covers(&self, name: &ServerName<'_>) -> bool {
        let x509 = self.x509.get();
        // SAFETY: the function reads the given number of bytes.
        let has_address =
            |bytes: &[u8]| unsafe { sys::X509_check_ip(x509, bytes.as_ptr(), bytes.len(), 0) == 1 };
        match name {
            ServerName::DnsName(name) => {
                let name = name.as_ref().trim_end_matches('.');
                // SAFETY: the same. A DNS name is never empty, so its length is not taken for a request to use `strlen`.
                unsafe {
                    sys::X509_check_host(x509, name.as_ptr().cast(), name.len(), HOST_FLAGS, ptr::null_mut())
                        == 1
                }
            }
            ServerName::IpAddress(address) => match IpAddr::from(*address) {
                IpAddr::V4(address) => has_address(&address.octets()),
                IpAddr::V6(address) => has_address(&address.octets()),
            },
            _ => false,
        }
    }

    /// Verifies a path to `anchor`, and returns it from this certificate upwards. Checks neither the purpose nor the
    /// strength of the algorithms.
    pub(crate) fn verify(
        &self,
        intermediates: &[Self],
        anchor: &Self,
        now: UnixTime,
    ) -> Result<Vec<&'a [u8]>, Failure> {
        let no_memory = || Failure::of(sys::X509_V_ERR_OUT_OF_MEM);
        let untrusted = Stack::new(intermediates).ok_or_else(no_memory)?;
        let trusted = Stack::new(std::slice::from_ref(anchor)).ok_or_else(no_memory)?;
        // SAFETY: the context borrows the store, both lists and the certificates, and is dropped before them. The chain
        // belongs to the context, and its elements are only compared.
        let chain: Vec<*mut sys::X509> = unsafe {
            let store =
                Owned(NonNull::new(sys::X509_STORE_new()).ok_or_else(no_memory)?, sys::X509_STORE_free);
            let context = NonNull::new(sys::X509_STORE_CTX_new()).ok_or_else(no_memory)?;
            let owner = Owned(context, sys::X509_STORE_CTX_free);
            let context = owner.get();
            if sys::X509_STORE_CTX_init(context, store.get(), self.x509.get(), untrusted.0.get().cast()) != 1
            {
                return Err(no_memory());
            }
            sys::X509_STORE_CTX_set0_trusted_stack(context, trusted.0.get().cast());
            sys::X509_STORE_CTX_set_flags(context, VERIFY_FLAGS as _);
            sys::X509_STORE_CTX_set_time_posix(context, 0, now.as_secs().try_into().unwrap_or(i64::MAX));
            let parameters = sys::X509_STORE_CTX_get0_param(context);
            sys::X509_VERIFY_PARAM_set_hostflags(parameters, HOST_FLAGS);
            // Without a list of acceptable policies, every chain that requires a policy fails. The object is static.
            if sys::X509_VERIFY_PARAM_add0_policy(parameters, sys::OBJ_nid2obj(sys::NID_any_policy)) != 1 {
                return Err(no_memory());
            }
            if sys::X509_verify_cert(context) != 1 {
                return Err(Failure::of(sys::X509_STORE_CTX_get_error(context)));
            }
            let chain = sys::X509_STORE_CTX_get0_chain(context).cast();
            (0..sys::OPENSSL_sk_num(chain)).map(|index| sys::OPENSSL_sk_value(chain, index).cast()).collect()
        };
        let der = |x509: &*mut sys::X509| {
            [self, anchor].into_iter().chain(intermediates).find(|it| it.x509.get() == *x509).map(|it| it.der)
        };
        let path: Option<Vec<_>> = chain.iter().map(der).collect();
        let is_complete =
            |path: &Vec<&[u8]>| path.first() == Some(&self.der) && path.last() == Some(&anchor.der);
        path.filter(is_complete).ok_or(Failure::UnknownIssuer)
    }
}
