//! An authorized request, with its path and parameters.

use std::{collections::BTreeMap, str::FromStr};

use fanfare_control::{Control, Tenant};
use http::{Uri, header, request::Parts, uri::Authority};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use url::form_urlencoded;

use super::response::TwilioError;

pub(super) struct Call {
    pub(super) tenant: Tenant,
    pub(super) control: Control,
    /// The scheme and host for links.
    pub(super) base_url: String,
    pub(super) path: String,
    /// The values of the path parameters.
    pub(super) names: Vec<String>,
    pub(super) parameters: Parameters,
}

impl Call {
    /// Returns the path parameter at this index.
    pub(super) fn name(&self, index: usize) -> &str {
        &self.names[index]
    }

    /// Returns the absolute URL of `path`, which is relative to `/v1/`. Twilio's libraries follow links verbatim.
    pub(super) fn link(&self, path: &str) -> String {
        format!("{}/v1/{path}", self.base_url)
    }
}

/// Percent-encodes a name as one path segment.
pub(super) fn segment(name: &str) -> PercentEncode<'_> {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'*');
    utf8_percent_encode(name, ENCODED)
}

/// The query and form parameters, by name. A name can appear more than once.
#[derive(Debug, Default)]
pub(super) struct Parameters(BTreeMap<String, Vec<String>>);

impl Parameters {
    pub(super) fn read(query: &str, form: &[u8]) -> Self {
        let mut parameters = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(form)) {
            parameters.entry(name.into_owned()).or_default().push(value.into_owned());
        }
        Self(parameters)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).first().map(String::as_str)
    }

    pub(super) fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the parameter. Fails if it is missing or empty.
    pub(super) fn required(&self, name: &str) -> Result<&str, TwilioError> {
        self.get(name).filter(|value| !value.is_empty()).ok_or_else(|| TwilioError::missing(name))
    }

    /// Parses a number or a Boolean, if it is present. Case is ignored, because older Python libraries send `True`.
    pub(super) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, TwilioError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        value
            .to_ascii_lowercase()
            .parse()
            .map(Some)
            .map_err(|_| TwilioError::invalid(format!("{name}: {value:?} is not a valid value")))
    }
}

/// The base URL at which clients reach the node.
#[derive(Clone, Debug)]
pub(crate) enum BaseUrl {
    Configured(String),
    /// Uses the host of each request.
    FromRequest {
        is_encrypted: bool,
    },
}

impl BaseUrl {
    /// Returns the base URL for a request. Fails if none is configured and the request has no valid host.
    pub(super) fn of(&self, parts: &Parts) -> Result<String, TwilioError> {
        let is_encrypted = match self {
            Self::Configured(url) => return Ok(url.trim_end_matches('/').to_owned()),
            Self::FromRequest { is_encrypted } => *is_encrypted,
        };
        let host = || parts.headers.get(header::HOST)?.to_str().ok()?.parse::<Authority>().ok();
        let host = Uri::authority(&parts.uri).cloned().or_else(host);
        let host = host.filter(|host| !host.as_str().contains('@'));
        let host = host.ok_or_else(|| TwilioError::invalid("The Host header is missing or invalid"))?;
        Ok(format!("{}://{host}", if is_encrypted { "https" } else { "http" }))
    }
}
