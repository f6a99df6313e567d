//! The errors of definitions, documents and searches.
//!
//! The message of an error is the text of the client's reply, or of an indexing failure in
//! `FT.INFO`. Libraries recognize some errors by their text, so a message begins with Redis's words
//! where Redis has the same error. A client's bytes appear only through [`shown`], which keeps a
//! message short and on one line.

use crate::limits::WORK_PER_MS;

/// The reason why a definition, a document or a search is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A command has a word that is none of its options.
    #[error("Unknown argument `{0}`")]
    UnknownArgument(String),
    /// An option lacks a value, or has a wrong one.
    #[error("Bad arguments for {option}: {cause}")]
    BadArguments {
        /// The option's name.
        option: String,
        /// The fault of its values.
        cause: String,
    },
    /// Redis has the named feature, and Flotilla does not.
    #[error("{0} is not supported; docs/COMPAT.md lists what search lacks")]
    Unsupported(String),

    /// A definition has no fields.
    #[error("No schema found: add SCHEMA")]
    NoSchema,
    /// Two fields of a definition have this name.
    #[error("Duplicate field in schema - {0}")]
    DuplicateField(String),
    /// This field of a definition has no known type.
    #[error("Invalid field type for field `{0}`: use TEXT, TAG, NUMERIC, GEO, GEOSHAPE or VECTOR")]
    FieldType(String),
    /// The same at feature level 4. Replicas of every version must give this text, since the state
    /// hash covers replies.
    #[error("Invalid field type for field `{0}`: use TEXT, TAG, NUMERIC, GEO or VECTOR")]
    FieldTypeAtLevel4(String),
    /// A field's identifier is no JSON path.
    #[error("Invalid JSONPath `{path}`: {cause}")]
    InvalidPath {
        /// The identifier.
        path: String,
        /// The parser's complaint.
        cause: flotilla_json::Error,
    },
    /// Another server describes its index in a way that this crate can't read.
    #[error("the reply to FT.INFO has an unknown shape; create the index with FT.CREATE")]
    UnknownInfo,

    /// A query or an expression breaks its grammar.
    #[error("Syntax error at offset {offset} near {near}: expected {wanted}")]
    Syntax {
        /// The number of bytes before the fault.
        offset: usize,
        /// The text from there on.
        near: String,
        /// The things that may stand there.
        wanted: String,
    },
    /// A query names a parameter that `PARAMS` lacks.
    #[error("No such parameter `{0}`")]
    UnknownParameter(String),
    /// `PARAMS` has this name twice.
    #[error("Duplicate parameter `{0}`")]
    DuplicateParameter(String),
    /// A query names a field that the index lacks, or that has another type.
    #[error("Unknown field `{name}`: the index has no {kind} field of that name")]
    UnknownField {
        /// The field's name.
        name: String,
        /// The type that the query needs.
        kind: String,
    },
    /// `FT.TAGVALS` names a field that the index lacks.
    #[error("No such field `{0}`")]
    NoSuchField(String),
    /// `FT.TAGVALS` names a field of another type.
    #[error("Not a tag field: `{0}`")]
    NotTagField(String),
    /// A query asks for documents without this field, which the index does not track.
    #[error("'ismissing' requires field '{0}' to be defined with 'INDEXMISSING'")]
    MissingNotIndexed(String),
    /// A query asks for empty strings, which the index does not hold.
    #[error("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")]
    EmptyNotIndexed,
    /// A query has `$phonetic` for fields that are not `PHONETIC`.
    #[error("field does not support phonetics: define the field with PHONETIC")]
    NotPhonetic,
    /// `HIGHLIGHT` or `SUMMARIZE` names a field that the index lacks.
    #[error("No such property `{0}`")]
    NoSuchProperty(String),
    /// A search has `HIGHLIGHT` or `SUMMARIZE`, which its index rules out.
    #[error("Cannot use highlight/summarize because the index was created with NOHL")]
    HighlightsDisabled,
    /// A query's shape is invalid.
    #[error("Error querying geoshape index: {0}")]
    QueryShape(Box<Error>),
    /// A query's vector is invalid.
    #[error("Error parsing vector similarity query: query {0}")]
    QueryVector(Box<Error>),

    /// A stage names a property that its rows can't have.
    #[error("Property `{0}` not loaded nor in schema")]
    UnknownProperty(String),
    /// A `GROUPBY` gives two of its properties this name.
    #[error("Property `{0}` specified more than once")]
    DuplicateProperty(String),
    /// A `LOAD` follows a `GROUPBY`.
    #[error("LOAD cannot be applied after GROUPBY: a group has no document")]
    LoadAfterGroup,
    /// An expression calls a function that does not exist.
    #[error("Unknown function name '{0}'")]
    UnknownFunction(String),
    /// An expression needs a number in this role. The message leaves out the value, since the row
    /// that fails first depends on the shards.
    #[error("Could not convert {0} to a number")]
    NotNumber(&'static str),
    /// An expression needs a single value.
    #[error("a list is neither a text nor a number")]
    UnexpectedList,

    /// A document's field can't be indexed.
    #[error("field `{field}`: {cause}")]
    InField {
        /// The field's name.
        field: String,
        /// The field's position in the schema.
        position: usize,
        /// The fault of its value.
        cause: Box<Error>,
    },
    /// A value does not have its field's type.
    #[error("Invalid {kind} value `{value}`")]
    InvalidValue {
        /// The field's type.
        kind: &'static str,
        /// The value.
        value: String,
    },
    /// This text is no geo point.
    #[error("Invalid geo string `{0}`: use longitude,latitude")]
    InvalidPoint(String),
    /// A text is no point or polygon, for this reason.
    #[error("invalid geometry: {0}")]
    InvalidShape(&'static str),
    /// A JSON value is no array of this many numbers.
    #[error("Invalid vector: use an array of {0} numbers")]
    VectorArray(usize),
    /// A binary vector has the wrong length.
    #[error(
        "vector blob size ({bytes}) does not match index's expected size ({expected_bytes}): use \
         {dimensions} elements of {element}"
    )]
    VectorSize {
        /// The length of the vector.
        bytes: usize,
        /// The length of the field's vectors.
        expected_bytes: usize,
        /// The number of their elements.
        dimensions: usize,
        /// The type of their elements.
        element: &'static str,
    },
    /// A number does not fit the type of a vector's elements.
    #[error("{number} is out of range for {element}")]
    ElementRange {
        /// The number.
        number: String,
        /// The type.
        element: &'static str,
    },
    /// No distance to a vector can be computed.
    #[error("vector has an element that is NaN, infinite or too large")]
    VectorNotFinite,
    /// A path can't be followed in a document.
    #[error(transparent)]
    Path(flotilla_json::Error),

    /// A limit of [`crate::limits`] on a count is passed.
    #[error("too many {things}: the limit is {max}")]
    TooMany {
        /// The counted things.
        things: &'static str,
        /// The limit.
        max: usize,
    },
    /// A page ends beyond this many rows.
    #[error("LIMIT exceeds maximum of {0} rows with its offset")]
    PageTooFar(usize),
    /// A result has more than this many bytes.
    #[error("the result is larger than {0} bytes; ask for fewer rows or fields")]
    ResultTooLarge(usize),
    /// A search needs more than this much work, in units of about a nanosecond.
    #[error(
        "Timeout limit was reached: the work would take more than about {} ms; use a narrower \
         filter, or fewer rows and fields",
        .0 / WORK_PER_MS
    )]
    OutOfWork(u64),
    /// Indexing a document needs more memory than the caller allows.
    #[error("the document does not fit into the memory")]
    OutOfMemory,
    /// An index lacks a document that Redis would hold, so a search might miss a match.
    #[error("the key `{key}` can't be indexed, so change or delete it: {cause}")]
    Incomplete {
        /// The key of the document.
        key: String,
        /// The message of its indexing failure.
        cause: String,
    },
    /// A document has more values than an index can hold.
    #[error(
        "the document has too many words or values to index; split the document, or index fewer \
         fields"
    )]
    DocumentTooLarge,

    /// A request was parsed under another definition than that of the index.
    #[error("the index was redefined during the search; try again")]
    Redefined,
    /// Bytes from another node break their format: a shard's part of a reply, or the request for
    /// one.
    #[error("a node sent a malformed part of the search; check the versions of the nodes")]
    MalformedPart,
    /// A step of a search has panicked.
    #[error("the search has failed by a bug, which the log of a node shows; report this bug")]
    Panicked,
    /// An index holds this key, and its keyspace does not.
    #[error("the indexed key `{0}` is missing; report this bug")]
    MissingKey(String),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// The whole text of the error reply, with its code.
    pub fn reply_text(&self) -> String {
        format!("ERR {self}")
    }

    /// Refuses a feature of Redis by its name.
    pub(crate) fn unsupported(feature: &str) -> Self {
        Self::Unsupported(feature.to_owned())
    }

    /// Refuses more `things` than a limit allows.
    pub(crate) fn too_many(things: &'static str, max: usize) -> Self {
        Self::TooMany { things, max }
    }

    /// The error without the field in which it has occurred.
    pub(crate) fn cause(&self) -> &Self {
        if let Self::InField { cause, .. } = self { cause } else { self }
    }

    /// Whether the work ran out, also while a field was read.
    pub(crate) fn is_out_of_work(&self) -> bool {
        matches!(self.cause(), Self::OutOfWork(_))
    }

    /// The position of the field whose value a document failed on.
    pub(crate) fn field_position(&self) -> Option<usize> {
        if let Self::InField { position, .. } = self { Some(*position) } else { None }
    }
}

/// Returns the start of a client's bytes for a message. A control character becomes a space, since
/// a line break would end an error reply.
pub(crate) fn shown(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 64;
    String::from_utf8_lossy(&bytes[..bytes.len().min(BYTES_MAX)]).replace(char::is_control, " ")
}
