//! Stemming and phonetic codes: the other *forms* under which a text field finds a word.
//!
//! The stem lets `shoe` find `shoes`, and the phonetic code lets `jon` find `john`. A dictionary
//! (`index/dictionary.rs`) analyzes each distinct word of its documents, and the query parser
//! (`query/terms.rs`) computes the forms of the query's words. All words arrive folded by the
//! tokenizer in `text.rs`.
//!
//! Invariant: the forms depend only on the word and the field's options. A dictionary computes them
//! again to remove a word, and must get the same result.

use rphonetic::{DoubleMetaphone, Encoder as _};
use rust_stemmers::{Algorithm, Stemmer};

use crate::error::{Error, Result, shown};
use crate::text::dotless;
use crate::work::LOOKUP;

/// The work of stemming a word, or of computing its phonetic code.
pub(crate) const ANALYSIS_WORK: u64 = 10 * LOOKUP;
/// As in Redis, a shorter word of a document is its own stem.
const STEMMED_BYTES_MIN: usize = 4;
/// As in Redis, a shorter word of a document has no phonetic code.
const PHONETIC_BYTES_MIN: usize = 3;
/// Longer words are identifiers: they are their own stems, and have no phonetic code.
const ANALYZED_BYTES_MAX: usize = 64;

const LANGUAGES: [(&str, Algorithm); 18] = [
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// A language with a Snowball stemmer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Language {
    /// The name in `LANGUAGE`.
    pub(crate) name: &'static str,
    algorithm: Algorithm,
}

impl Language {
    /// The default language.
    pub(crate) const ENGLISH: Self = Self { name: "english", algorithm: Algorithm::English };

    /// Parses the value of `LANGUAGE`.
    pub(crate) fn parse(word: &[u8]) -> Result<Self> {
        match LANGUAGES.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())) {
            Some(&(name, algorithm)) => Ok(Self { name, algorithm }),
            None => Err(Error::unsupported(&format!("LANGUAGE {}", shown(word)))),
        }
    }

    /// Returns the stem of a folded word. A very long word, or one that is not UTF-8, is its own
    /// stem.
    pub(crate) fn stem(self, word: &[u8]) -> Vec<u8> {
        let stem = match str::from_utf8(word) {
            Ok(word) if word.len() > ANALYZED_BYTES_MAX => word.into(),
            // The Greek stemmer of `rust_stemmers` panics on words such as `αντίθετε`.
            Ok(word) if self.algorithm == Algorithm::Greek => {
                frostem::Stemmer::new(frostem::Algorithm::Greek).stem(word)
            }
            Ok(word) => Stemmer::create(self.algorithm).stem(word),
            Err(_) => return word.to_vec(),
        };
        stem.into_owned().into_bytes()
    }
}

/// The primary Double Metaphone code of a word: up to four letters, padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PhoneticCode([u8; 4]);

impl PhoneticCode {
    /// Returns the code of a word, or `None` if the word is very long or has only silent letters.
    pub(crate) fn of(word: &[u8]) -> Option<Self> {
        if word.len() > ANALYZED_BYTES_MAX {
            return None;
        }
        // As in Redis, each byte beyond ASCII is a silent letter.
        let letter = |&byte: &u8| if byte.is_ascii() { char::from(byte) } else { '_' };
        let letters: String = word.iter().map(letter).collect();
        let code = DoubleMetaphone::default().encode(&letters);
        if code.is_empty() {
            return None;
        }
        Some(Self(std::array::from_fn(|at| code.as_bytes().get(at).copied().unwrap_or(0))))
    }
}

/// The forms that one field derives from the words of documents. A tag field derives none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Analyzer {
    /// The language of the stems, or `None` under `NOSTEM`.
    pub(crate) language: Option<Language>,
    /// Whether the field is `PHONETIC`.
    pub(crate) is_phonetic: bool,
}

impl Analyzer {
    /// Computes the forms of a document's folded word.
    pub(crate) fn analyze(self, word: &[u8]) -> Forms<'_> {
        let mut forms = Forms {
            word,
            is_stemmed: self.language.is_some(),
            stem: None,
            phonetic_code: None,
            dotless_stem: None,
        };
        if word.len() >= STEMMED_BYTES_MIN {
            let stem = self.language.map(|language| language.stem(word));
            forms.stem = stem.filter(|stem| stem != word);
        }
        if self.is_phonetic && word.len() >= PHONETIC_BYTES_MIN {
            forms.phonetic_code = PhoneticCode::of(word);
        }
        if let Some(plain) = dotless(word).filter(|_| forms.is_stemmed) {
            let stem = self.analyze(&plain).stem;
            forms.dotless_stem = Some(stem.unwrap_or(plain));
        }
        forms
    }

    /// The work of [`Self::analyze`], in the units of `work.rs`.
    pub(crate) fn work(self) -> u64 {
        ANALYSIS_WORK * (u64::from(self.language.is_some()) + u64::from(self.is_phonetic))
    }
}

/// A word of a document with its other forms.
#[derive(Debug)]
pub(crate) struct Forms<'a> {
    pub(crate) word: &'a [u8],
    /// Whether the word's field matches by stems.
    is_stemmed: bool,
    /// The stem, if that differs from the word.
    pub(crate) stem: Option<Vec<u8>>,
    /// The code, if the word's field is `PHONETIC` and the word has one.
    pub(crate) phonetic_code: Option<PhoneticCode>,
    /// For a word with `İ` in a field with stems: the stem of its [`dotless`] spelling.
    pub(crate) dotless_stem: Option<Vec<u8>>,
}

impl Forms<'_> {
    /// Whether a query's word with this stem finds the word.
    pub(crate) fn has_stem(&self, stem: &[u8]) -> bool {
        // Stemming a stem may shorten it again, so the word itself counts too.
        self.is_stemmed && (self.word == stem || self.stem.as_deref() == Some(stem))
    }
}

#[cfg(test)]
mod tests {
    use super::{LANGUAGES, Language, PhoneticCode};

    #[test]
    fn greek_words_are_stemmed_without_a_panic() {
        let greek = Language::parse(b"greek").expect("a language");
        for word in ["αντίθετε", "ίσαίσα"] {
            assert!(greek.stem(word.as_bytes()).len() < word.len());
        }
    }

    #[test]
    fn no_word_panics() {
        const SYLLABLES: [&str; 4] = [
            "a e i o u y c ch sch gh gn w z j x s ed ing th l ll t r n é ü ß ı ş ă ' 1",
            "α ε ι ο ω ίσα ιζα ετε αμε ανε ουσα ηκα ματα αγα τ θ σ ν κ ηστε ιστο ισμο",
            "ال و ة ي ن ت ا ه ب ك ـ ً а я ни ость ся в ё",
            "கள் ஐ இன் உம் ை ் த ப வ ு ா ய அ",
        ];
        let mut random = fastrand::Rng::with_seed(0);
        for syllables in SYLLABLES.map(|list| list.split(' ').collect::<Vec<_>>()) {
            for _ in 0..200 {
                let length = random.usize(..5);
                let word: String =
                    (0..length).map(|_| syllables[random.usize(..syllables.len())]).collect();
                PhoneticCode::of(word.as_bytes());
                for (name, algorithm) in LANGUAGES {
                    Language { name, algorithm }.stem(word.as_bytes());
                }
            }
        }
    }
}
