//! A request whose caller may make it: where it goes, and what it says.

use std::{collections::BTreeMap, str::FromStr};

use fanfare_control::{Control, Tenant};
use http::{Uri, header, request::Parts, uri::Authority};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use url::form_urlencoded;

use super::response::TwilioError;

pub(super) struct Call {
    pub(super) tenant: Tenant,
    pub(super) control: Control,
    /// Scheme and host that links begin with.
    pub(super) base_url: String,
    pub(super) path: String,
    /// The parts of the path that name objects.
    pub(super) names: Vec<String>,
    pub(super) parameters: Parameters,
}

impl Call {
    /// The object that the path names at `place`.
    pub(super) fn name(&self, place: usize) -> &str {
        &self.names[place]
    }

    /// The absolute address of `path`, which follows the version of the API. Libraries follow links as they are.
    pub(super) fn link(&self, path: &str) -> String {
        format!("{}/v1/{path}", self.base_url)
    }
}

/// A name as one segment of a link's path.
pub(super) fn segment(name: &str) -> PercentEncode<'_> {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'*');
    utf8_percent_encode(name, ENCODED)
}

/// Parameters of the query and of the form, by name; a name may come several times.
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

    /// # Errors
    /// If the parameter is missing or empty.
    pub(super) fn required(&self, name: &str) -> Result<&str, TwilioError> {
        self.get(name).filter(|value| !value.is_empty()).ok_or_else(|| TwilioError::missing(name))
    }

    /// # Errors
    /// If the parameter is there and cannot be read.
    pub(super) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, TwilioError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        value
            .parse()
            .map(Some)
            .map_err(|_| TwilioError::invalid(format!("{name}: {value:?} is no valid value")))
    }
}

/// The address by which clients know the node.
#[derive(Clone, Debug)]
pub(crate) enum BaseUrl {
    Configured(String),
    /// The host that each request names.
    OfRequest {
        is_encrypted: bool,
    },
}

impl BaseUrl {
    /// # Errors
    /// If the request names no host.
    pub(super) fn of(&self, parts: &Parts) -> Result<String, TwilioError> {
        let is_encrypted = match self {
            Self::Configured(url) => return Ok(url.trim_end_matches('/').to_owned()),
            Self::OfRequest { is_encrypted } => *is_encrypted,
        };
        let host = || parts.headers.get(header::HOST)?.to_str().ok()?.parse::<Authority>().ok();
        let host = Uri::authority(&parts.uri).cloned().or_else(host);
        let host = host.filter(|host| !host.as_str().contains('@'));
        let host = host.ok_or_else(|| TwilioError::invalid("The header Host names no host"))?;
        Ok(format!("{}://{host}", if is_encrypted { "https" } else { "http" }))
    }
}
