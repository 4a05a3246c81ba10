use fanfare_model::{AccountId, with_account};
use fanfare_proto::cloudevents::v1::{CloudEvent, cloud_event::Data};
use prost::Message;

use super::*;
use crate::FieldError;

const HEAD: &str = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t""#;

/// Validates an event and returns the members that follow the required ones in its JSON form.
fn written(event: &CloudEvent) -> Result<String, FieldError> {
    let mut out = Vec::new();
    Envelope::parse(&event.encode_to_vec())?.write_json(&mut out)?;
    Ok(String::from_utf8(out).unwrap().strip_prefix(HEAD).unwrap().trim_start_matches(',').to_owned())
}

fn structured(members: &str) -> Result<CloudEvent, FieldError> {
    parse(format!("{HEAD},{members}").as_bytes(), "")
}

fn binary(headers: &[(&str, &str)], body: &[u8]) -> Result<CloudEvent, FieldError> {
    let required = [("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/s"), ("ce-type", "t")];
    parse_binary(required.iter().chain(headers).map(|(name, value)| (*name, value.as_bytes())), body)
}

fn invalid_field(event: Result<CloudEvent, FieldError>) -> String {
    event.and_then(|event| written(&event)).unwrap_err().field
}

#[test]
fn structured_events_are_written_as_they_were_sent() {
    for members in [
        r#""n":-3,"note":"","time":"1969-12-31T23:59:59.500Z","urgent":true}"#,
        r#""time":"9999-12-31T23:59:59.000Z"}"#,
        r#""data":null}"#,
        r#""data":{"a": 1.50,"b":123456789012345678901,"c":"\ud83d"}}"#,
        r#""data_base64":"MTIz"}"#,
        r#""datacontenttype":"text/plain","data":"[1]"}"#,
        r#""datacontenttype":"text/plain","data_base64":"YQ=="}"#,
    ] {
        assert_eq!(written(&structured(members).unwrap()).unwrap(), members);
    }
}

#[test]
fn equivalent_spellings_are_normalized() {
    for (sent, expected) in [
        (r#""subject":"","dataschema":"","datacontenttype":"","partitionkey":""}"#, "}"),
        (r#""subject":null,"data_base64":null}"#, "}"),
        (r#""data":1,"data_base64":null}"#, r#""data":1}"#),
        (r#""data":null,"data_base64":"AA=="}"#, r#""data_base64":"AA=="}"#),
        (r#""datacontenttype":"a/b","data":null}"#, r#""datacontenttype":"a/b"}"#),
        (
            r#""datacontenttype":"a/b+json","data_base64":"WzFd"}"#,
            r#""datacontenttype":"a/b+json","data":[1]}"#,
        ),
        (r#""time":"2026-01-31T13:00:00.75+01:00"}"#, r#""time":"2026-01-31T12:00:00.750Z"}"#),
    ] {
        assert_eq!(written(&structured(sent).unwrap()).unwrap(), expected);
    }
}

#[test]
fn structured_events_that_would_change_are_rejected() {
    for (members, field) in [
        (r#""datacontenttype":"text/plain","data":"x\ud83d"}"#, "data"),
        (r#""datacontenttype":"text/plain","data":{"a":1}}"#, "data"),
        (r#""datacontenttype":"application/json","data_base64":"/w=="}"#, "data"),
        (r#""datacontenttype":"text/plain; charset=latin1","data":"ü"}"#, "datacontenttype"),
        (r#""datacontenttype":"json"}"#, "datacontenttype"),
        (r#""datacontenttype":"text/plain; name=ü"}"#, "datacontenttype"),
        (r#""datacontenttype":"Application/CloudEvents+json"}"#, "datacontenttype"),
        (r#""dataschema":"order.json"}"#, "dataschema"),
        (r#""subject":"\ud83d"}"#, "subject"),
        (r#""id":"2"}"#, "id"),
        (r#""data":1,"data":2}"#, "data"),
        (r#""n":2147483648}"#, "n"),
    ] {
        assert_eq!(invalid_field(structured(members)), field, "{members}");
    }
    for source in ["my service <1>", "/café", "/100%"] {
        let event = binary(&[], b"").map(|event| CloudEvent { source: source.to_owned(), ..event });
        assert_eq!(invalid_field(event), "source", "{source}");
    }
}

#[test]
fn the_content_type_of_a_body_decides_between_text_and_bytes() {
    for (content_type, body, expected) in [
        ("application/protobuf", &b"\x08\x01"[..], r#""data_base64":"CAE="}"#),
        ("application/octet-stream", b"abc", r#""data_base64":"YWJj"}"#),
        ("text/plain; charset=UTF-16LE", b"a\0", r#""data_base64":"YQA="}"#),
        ("Text/CSV; charset=\"UTF-8\"", b"1", r#""data":"1"}"#),
        ("image/svg+xml", b"<a/>", r#""data":"<a/>"}"#),
        ("application/json", b" 1.0", r#""data": 1.0}"#),
    ] {
        let json = written(&binary(&[("content-type", content_type)], body).unwrap()).unwrap();
        assert!(json.ends_with(expected), "{json}");
    }
    assert_eq!(invalid_field(binary(&[("content-type", "text/plain")], b"M\xfcller")), "data");
}

#[test]
fn malformed_json_data_is_rejected() {
    for body in [&b"{oops"[..], b"\xef\xbb\xbf{}", b"1 2", b"{},\"id\":\"2\"", b"\"\xff\"", b"\"\n\"", b" "] {
        assert_eq!(invalid_field(binary(&[("content-type", "application/json")], body)), "data");
        assert_eq!(invalid_field(binary(&[], body)), "data");
    }
}

#[test]
fn header_values_are_unquoted_and_then_percent_decoded() {
    for (value, expected) in [
        (r#""a b""#, r#""subject":"a b"}"#),
        (r#""a\"b%21""#, r#""subject":"a\"b!"}"#),
        ("%22a%2520%22", r#""subject":"\"a%20\""}"#),
    ] {
        assert_eq!(written(&binary(&[("ce-subject", value)], b"").unwrap()).unwrap(), expected);
    }
    assert_eq!(invalid_field(binary(&[("ce-subject", "%ff")], b"")), "ce-subject");
    assert_eq!(invalid_field(binary(&[("ce-id", "2")], b"")), "ce-id");
}

#[test]
fn protobuf_data_is_written_without_its_wrapper() {
    let any = prost_types::Any { type_url: "type.googleapis.com/a.B".to_owned(), value: vec![8, 1] };
    let event = CloudEvent { data: Some(Data::ProtoData(any)), ..binary(&[], b"").unwrap() };
    assert_eq!(written(&event).unwrap(), r#""data_base64":"CAE="}"#);
}

#[test]
fn an_event_at_the_attribute_limit_stays_valid_when_delivery_adds_the_account() {
    let members: Vec<_> = (0..64).map(|number| format!(r#""a{number}":1"#)).collect();
    let event = structured(&(members.join(",") + "}")).unwrap().encode_to_vec();
    Envelope::parse(&with_account(&event, AccountId::from_bytes([1; 16]))).unwrap();
}

#[test]
fn an_invalid_event_within_a_message_is_reported() {
    assert_eq!(message_json(b"").get(), r#"{"problem":"id: is required"}"#);
}
