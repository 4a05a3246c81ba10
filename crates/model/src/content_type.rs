//! Interprets an event's `datacontenttype` attribute.

/// Returns whether the media type has the subtype `json` or the suffix `+json`, ignoring parameters. A missing type
/// counts as JSON, as in the CloudEvents JSON format.
#[must_use]
pub fn is_json_content(content_type: Option<&str>) -> bool {
    let Some(content_type) = content_type.filter(|content_type| !content_type.is_empty()) else {
        return true;
    };
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    let Some((_, subtype)) = media_type.split_once('/') else { return false };
    subtype.eq_ignore_ascii_case("json")
        || subtype.len() > 5
            && subtype.is_char_boundary(subtype.len() - 5)
            && subtype[subtype.len() - 5..].eq_ignore_ascii_case("+json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_detected_by_subtype() {
        let json = [
            "",
            "application/json",
            "Application/JSON; charset=utf-8",
            "application/vnd.acme+json",
            "text/json",
        ];
        assert!(is_json_content(None) && json.into_iter().all(|json| is_json_content(Some(json))));
        for other in
            ["json", "text/plain", "application/xml", "application/jsonp", "application/+json", "a/é+json+"]
        {
            assert!(!is_json_content(Some(other)), "{other}");
        }
    }
}
