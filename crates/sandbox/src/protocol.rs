//! The messages between a node and its workers. Both run the same binary, so the format has no version.

use fanfare_codec::{Malformed, Reader, Writer};

const COMPILE: u8 = 0;
const RUN: u8 = 1;

/// A request to a worker. The response is a list of JSON values.
pub(crate) enum Request<'a> {
    /// Compiles a program into the next slot. The response is empty, or contains the compile error.
    Compile { name: &'a str, source: &'a str },
    /// Runs the program in `slot`. The response contains the outputs for one or more of the first inputs.
    Run { slot: u32, inputs: Vec<&'a [u8]> },
}

impl<'a> Request<'a> {
    pub(crate) fn encode(&self, writer: &mut Writer) {
        match self {
            Self::Compile { name, source } => {
                writer.u8(COMPILE).text(name).text(source);
            }
            Self::Run { slot, inputs } => encode_list(writer.u8(RUN).u32(*slot), inputs),
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        match reader.u8()? {
            COMPILE => Ok(Self::Compile { name: reader.text()?, source: reader.text()? }),
            RUN => Ok(Self::Run { slot: reader.u32()?, inputs: decode_list(reader)? }),
            _ => Err(Malformed("sandbox request")),
        }
    }
}

pub(crate) type Response = Vec<Vec<u8>>;

pub(crate) fn encode_list(writer: &mut Writer, items: &[impl AsRef<[u8]>]) {
    writer.count(items.len());
    for item in items {
        writer.byte_string(item.as_ref());
    }
}

pub(crate) fn decode_list<'a>(reader: &mut Reader<'a>) -> Result<Vec<&'a [u8]>, Malformed> {
    (0..reader.count(size_of::<u32>())?).map(|_| reader.byte_string()).collect()
}
