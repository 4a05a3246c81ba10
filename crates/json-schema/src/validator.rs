//! The complete validator, which is a program for the sandbox.

use fanfare_sandbox::Program;
use jsonschema::{
    Draft, ReferencingError, Retrieve, Uri, ValidationError, Validator, error::ValidationErrorKind,
};
use serde_json::Value;

use crate::{
    ASSERT_FORMAT, DATA_DEPTH_MAX, asserts_format,
    error::{DataError, SchemaError, one_line},
    parse,
    tree::{Borrowed, ParseError, Tree},
    violations::violations,
};

/// A compiled schema.
#[derive(Debug)]
pub(crate) struct CompiledSchema(Validator<Borrowed>);

impl CompiledSchema {
    pub(crate) fn validator(&self) -> &Validator<Borrowed> {
        &self.0
    }
}

impl Program for CompiledSchema {
    const NAME: &'static str = "validate";
    type Error = SchemaError;
    type Output = Result<(), DataError>;

    fn compile(document: &str) -> Result<Self, SchemaError> {
        let schema = parse(document).map_err(|error| SchemaError::NotJson { message: one_line(&error) })?;
        if schema.get(ASSERT_FORMAT).is_some_and(|value| !value.is_boolean()) {
            let (pointer, message) = (format!("/{ASSERT_FORMAT}"), "must be true or false".to_owned());
            return Err(SchemaError::Invalid { pointer, message });
        }
        jsonschema::options_for::<Borrowed>()
            .with_retriever(NoExternalReferences)
            .should_validate_formats(asserts_format(&schema))
            .build(&schema)
            .map(Self)
            .map_err(|error| schema_error(&schema, &error))
    }

    fn run(&self, data: &[u8]) -> Result<(), DataError> {
        let json = str::from_utf8(data).map_err(|error| DataError::NotJson { message: one_line(&error) })?;
        let value = Tree::parse(json, DATA_DEPTH_MAX).map_err(|error| match error {
            ParseError::NotJson(error) => DataError::NotJson { message: one_line(&error) },
            ParseError::TooDeep => DataError::TooDeep { levels: DATA_DEPTH_MAX },
            ParseError::DuplicateMember(name) => DataError::DuplicateMember { name: one_line(&name) },
        })?;
        match self.0.is_valid(&value) {
            true => Ok(()),
            false => Err(DataError::Violations(violations(&self.0, &value))),
        }
    }
}

/// A retriever that rejects all external references.
struct NoExternalReferences;

impl Retrieve for NoExternalReferences {
    fn retrieve(&self, _: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        Err("references outside the document are not followed".into())
    }
}

fn schema_error(schema: &Value, error: &ValidationError<'_>) -> SchemaError {
    let invalid =
        |message| SchemaError::Invalid { pointer: one_line(&error.instance_path().as_str()), message };
    match error.kind() {
        ValidationErrorKind::Referencing(_) if Draft::default().detect(schema) == Draft::Unknown => {
            SchemaError::UnknownDialect { uri: one_line(&schema["$schema"].as_str().unwrap_or_default()) }
        }
        ValidationErrorKind::Referencing(ReferencingError::UnknownSpecification { specification }) => {
            SchemaError::UnknownDialect { uri: one_line(specification) }
        }
        ValidationErrorKind::Referencing(ReferencingError::Unretrievable { uri, .. }) => {
            SchemaError::RemoteReference { uri: one_line(uri) }
        }
        ValidationErrorKind::Referencing(error) => {
            SchemaError::DanglingReference { message: one_line(error) }
        }
        // The library reports both cases as "not a regex".
        ValidationErrorKind::Format { format } if format == "regex" => {
            invalid("the regular expression has a syntax error, or is too large to compile".to_owned())
        }
        _ => invalid(one_line(error)),
    }
}
