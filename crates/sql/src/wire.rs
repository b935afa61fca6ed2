//! Encodes responses, and decodes requests within the size limit. pgwire supplies the messages.

use bytes::{BufMut as _, BytesMut};
use pgwire::error::ErrorInfo;
use pgwire::messages::data::{DataRow, FieldDescription, NoData, RowDescription};
use pgwire::messages::response::CommandComplete;
use pgwire::messages::{
    DecodeContext, PgWireBackendMessage as Response, PgWireFrontendMessage as Request,
};
use rusqlite::types::ValueRef;

use crate::error::{Error, Result, code};
use crate::limits::MESSAGE_BYTES_MAX;
use crate::types::Type;

/// The format codes of a Bind message: none, one for all values, or one for each.
#[derive(Default)]
pub(crate) struct Formats(Vec<i16>);

impl Formats {
    pub(crate) fn new(codes: Vec<i16>, values: usize) -> Result<Formats> {
        if (codes.len() > 1 && codes.len() != values) || codes.iter().any(|it| *it & !1 != 0) {
            return Err(Error::new(code::PROTOCOL, "the Bind message has invalid format codes"));
        }
        Ok(Formats(codes))
    }

    pub(crate) fn is_binary(&self, at: usize) -> bool {
        self.0.get(at).or(self.0.first()) == Some(&1)
    }
}

/// Responses that have not been sent yet.
#[derive(Default)]
pub(crate) struct Output(pub(crate) BytesMut);

impl Output {
    pub(crate) fn put(&mut self, response: Response) {
        response.encode(&mut self.0).expect("the limits keep responses small enough");
    }

    pub(crate) fn complete(&mut self, tag: impl Into<String>) {
        self.put(Response::CommandComplete(CommandComplete::new(tag.into())));
    }

    /// `severity` is `ERROR`, or `FATAL` if the connection is closed next.
    pub(crate) fn error(&mut self, severity: &str, error: Error) {
        let info = ErrorInfo::new(severity.into(), error.code.into(), error.message);
        self.put(Response::ErrorResponse(info.into()));
    }

    pub(crate) fn describe(&mut self, columns: &[(String, Type)], formats: &Formats) {
        let field = |(at, (name, ty)): (usize, &(String, Type))| {
            let (oid, format) = (ty.postgres().oid(), formats.is_binary(at).into());
            FieldDescription::new(name.clone(), 0, 0, oid, -1, -1, format)
        };
        let fields: Vec<_> = columns.iter().enumerate().map(field).collect();
        self.put(match fields.is_empty() {
            true => Response::NoData(NoData::new()),
            false => Response::RowDescription(RowDescription::new(fields)),
        });
    }
}

pub(crate) fn data_row(
    values: &[ValueRef<'_>],
    columns: &[(String, Type)],
    formats: &Formats,
) -> Result<DataRow> {
    let mut data = BytesMut::new();
    for (at, (&value, (_, ty))) in values.iter().zip(columns).enumerate() {
        let bytes = match value {
            ValueRef::Null => None,
            _ if formats.is_binary(at) => Some(ty.encode(value)?),
            _ => Some(ty.format(value)?.into_bytes()),
        };
        data.put_i32(bytes.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        data.put_slice(&bytes.unwrap_or_default());
    }
    Ok(DataRow::new(data, values.len() as i16))
}

/// Takes the next request from `input`, if it is complete. pgwire alone would buffer 1 GiB.
pub(crate) fn decode(input: &mut BytesMut) -> Result<Option<Request>> {
    let Some(&[_, length @ ..]) = input.first_chunk::<5>() else { return Ok(None) };
    if u32::from_be_bytes(length) as usize > MESSAGE_BYTES_MAX {
        return Err(Error::too_large("the message", MESSAGE_BYTES_MAX, "bytes"));
    }
    let mut context = DecodeContext::default();
    (context.awaiting_frontend_ssl, context.awaiting_frontend_startup) = (false, false);
    Request::decode(input, &context).map_err(|error| Error::new(code::PROTOCOL, error.to_string()))
}
