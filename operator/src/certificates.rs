//! A CA and serving certificate for the webhook or a Broker. Pure, except for key generation.
//!
//! Both are renewed long before they expire. A new CA is published first and signs later, so no
//! client sees a certificate from an unknown CA.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

const DAY_MS: i64 = 24 * 3_600 * 1_000;
/// Lifetime of a CA.
const AUTHORITY_MS: i64 = 365 * DAY_MS;
/// Lifetime of a serving certificate.
const SERVING_MS: i64 = 90 * DAY_MS;
/// Time for a new CA to reach all clients before it signs anything.
const PROPAGATION_MS: i64 = 3_600 * 1_000;
/// Allowance for clocks that run behind.
const SKEW_MS: i64 = 5 * 60 * 1_000;
/// Number of trusted CAs: the newest and its predecessor.
const AUTHORITIES: usize = 2;

/// Maximum names in a certificate, including former ones.
const NAMES_MAX: usize = 256;

/// Creation and expiry time, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Validity {
    made: i64,
    ends: i64,
}

impl Validity {
    fn of(now_ms: i64, length_ms: i64) -> Self {
        Self { made: now_ms, ends: now_ms + length_ms }
    }

    /// Returns whether two thirds of the lifetime have passed, or the clock is wrong.
    fn is_due(self, now_ms: i64) -> bool {
        now_ms >= self.made + (self.ends - self.made) / 3 * 2 || now_ms + DAY_MS < self.made
    }
}

/// A trusted CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Authority {
    span: Validity,
    pem: String,
}

/// A server's certificate state, as stored in a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// The trusted CAs, newest first.
    authorities: Vec<Authority>,
    /// The private key of the newest CA.
    authority_key: String,
    /// The validity of the serving certificate.
    serving: Validity,
    /// The creation time of the CA that signed the serving certificate.
    signed_by: i64,
    names: Vec<String>,
    /// In PEM format.
    pub certificate: String,
    /// In PEM format.
    pub key: String,
}

impl Certificates {
    /// Returns the next state for a server with these names, or `None` if `kept` needs no change.
    ///
    /// # Errors
    /// Certificate generation failed, which is a bug.
    pub fn next(
        kept: Option<&Self>,
        names: &[String],
        now_ms: i64,
    ) -> Result<Option<Self>, rcgen::Error> {
        Self::renew(kept, names, now_ms, true)
    }

    /// Unless `is_eager`, a new CA signs only when the serving certificate is due.
    fn renew(
        kept: Option<&Self>,
        names: &[String],
        now_ms: i64,
        is_eager: bool,
    ) -> Result<Option<Self>, rcgen::Error> {
        let Some(kept) = kept.filter(|kept| kept.is_usable(names, now_ms)) else {
            return Self::generate(names, now_ms).map(Some);
        };
        let mut next = kept.clone();
        next.authorities.retain(|authority| authority.span.ends > now_ms);
        let newest = next.authorities.first().map(|authority| authority.span);
        if newest.is_none_or(|span| span.is_due(now_ms)) {
            let (authority, key) = authority(now_ms)?;
            next.authorities.insert(0, authority);
            next.authorities.truncate(AUTHORITIES);
            next.authority_key = key;
        } else if let Some(newest) = newest
            && now_ms - newest.made >= PROPAGATION_MS
            && (is_eager && next.signed_by != newest.made || next.serving.is_due(now_ms))
        {
            next.sign(newest, now_ms)?;
        }
        Ok((next != *kept).then_some(next))
    }

    /// Like [`Self::next`], but new names keep the CA and the former names, which running servers
    /// and their clients still use. A new CA signs as late as possible, because a paused Proxy or
    /// Broker does not learn of it.
    pub(crate) fn covering(
        kept: Option<Self>,
        names: &[String],
        now_ms: i64,
    ) -> Result<Self, rcgen::Error> {
        let Some(kept) = kept else { return Self::generate(names, now_ms) };
        let mut next = Self::renew(Some(&kept), &kept.names, now_ms, false)?.unwrap_or(kept);
        if names.iter().any(|name| !next.names.contains(name))
            && let Some(newest) = next.authorities.first().map(|authority| authority.span)
        {
            let former = next.names.iter().filter(|name| !names.contains(name));
            next.names = names.iter().chain(former).take(NAMES_MAX).cloned().collect();
            next.sign(newest, now_ms)?;
        }
        Ok(next)
    }

    /// Returns all trusted CAs as PEM.
    #[must_use]
    pub fn bundle(&self) -> String {
        self.authorities.iter().map(|authority| authority.pem.as_str()).collect()
    }

    /// Returns whether the serving certificate is still usable.
    fn is_usable(&self, names: &[String], now_ms: i64) -> bool {
        let signer = self
            .authorities
            .iter()
            .any(|authority| authority.span.made == self.signed_by && authority.span.ends > now_ms);
        signer
            && self.names == names
            && self.serving.ends > now_ms
            && self.serving.made <= now_ms + DAY_MS
    }

    fn generate(names: &[String], now_ms: i64) -> Result<Self, rcgen::Error> {
        let (authority, authority_key) = authority(now_ms)?;
        let span = authority.span;
        let mut made = Self {
            authorities: vec![authority],
            authority_key,
            serving: span,
            signed_by: 0,
            names: names.to_vec(),
            certificate: String::new(),
            key: String::new(),
        };
        made.sign(span, now_ms)?;
        Ok(made)
    }

    /// Issues a serving certificate from the newest CA.
    fn sign(&mut self, newest: Validity, now_ms: i64) -> Result<(), rcgen::Error> {
        let authority = authority_params(newest)?;
        let issuer = Issuer::from_params(&authority, KeyPair::from_pem(&self.authority_key)?);
        let serving = Validity::of(now_ms, SERVING_MS.min(newest.ends - now_ms));
        let mut params = CertificateParams::new(self.names.clone())?;
        params.distinguished_name = named("waybill server");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, serving);
        let key = KeyPair::generate()?;
        self.certificate = params.signed_by(&key, &issuer)?.pem();
        self.key = key.serialize_pem();
        self.serving = serving;
        self.signed_by = newest.made;
        Ok(())
    }
}

fn authority(now_ms: i64) -> Result<(Authority, String), rcgen::Error> {
    let span = Validity::of(now_ms, AUTHORITY_MS);
    let key = KeyPair::generate()?;
    let pem = authority_params(span)?.self_signed(&key)?.pem();
    Ok((Authority { span, pem }, key.serialize_pem()))
}

/// The parameters depend only on `span`, so signing does not need to parse the CA's certificate.
fn authority_params(span: Validity) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    // Each CA needs a unique name, because a certificate identifies its issuer by name.
    params.distinguished_name = named(&format!("waybill-operator authority {}", span.made));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    set_validity(&mut params, span);
    Ok(params)
}

fn named(name: &str) -> DistinguishedName {
    let mut all = DistinguishedName::new();
    all.push(DnType::CommonName, name);
    all
}

fn set_validity(params: &mut CertificateParams, span: Validity) {
    let time = |ms: i64| {
        OffsetDateTime::from_unix_timestamp(ms.div_euclid(1_000))
            .unwrap_or(OffsetDateTime::UNIX_EPOCH)
    };
    params.not_before = time(span.made - SKEW_MS);
    params.not_after = time(span.ends);
}
