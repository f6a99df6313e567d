//! Real words, with shared stems, stop words, both cases and letters beyond ASCII.

use super::Random;

/// A language, and words of it.
pub(super) struct Language {
    pub(super) name: &'static str,
    words: &'static str,
}

pub(super) const ENGLISH: Language = Language {
    name: "english",
    words: "run runs running runner Running shoe shoes SHOES city cities studies study studying \
        happy happiness warm warmer winter winters red blue connect connected connection quickly \
        quick news new the a of and is not John Jon Smith Smyth night knight foo_bar 42 2024 x1 go",
};

pub(super) const OTHER_LANGUAGES: [Language; 10] = [
    Language {
        name: "german",
        words: "Haus Häuser Hauses laufen läuft laufend Straße Straßen Kind Kinder Kindern schön \
            schöne schönsten Bücher Buch über Über und der Stadt Städte",
    },
    Language {
        name: "french",
        words: "cheval chevaux manger mangé mangeons maison maisons été Été école écoles belle \
            belles continuer continuation le et français française",
    },
    Language {
        name: "spanish",
        words: "correr corriendo corre niño niños niña ciudad ciudades canción canciones rápido \
            rápidamente el y Árbol árbol árboles",
    },
    Language {
        name: "italian",
        words: "gatto gatti gatta parlare parlato parlando città bello bella bellissimo perché il",
    },
    Language {
        name: "portuguese",
        words: "coração corações falar falando falou menino meninos cidade cidades não São",
    },
    Language { name: "dutch", words: "fiets fietsen lopen lopend huis huizen mooi mooie de het" },
    Language { name: "swedish", words: "bil bilar bilarna flicka flickor springa springer Å år" },
    Language {
        name: "russian",
        words: "книга книги книгами Книга бежать бежит город города Москва москве \
            красный красная и",
    },
    Language {
        name: "greek",
        words: "άνθρωπος άνθρωποι ανθρώπων θάλασσα θάλασσες Αθήνα αθήνα παιδί παιδιά και",
    },
    Language {
        name: "turkish", words: "kitap kitaplar kitabı ev evler evde İstanbul ışık güzel"
    },
];

/// Words that no stemmer of the index knows.
const FOREIGN: &str = "café Café naïve 東京 привет Zürich ÉCOLE 🙂";

const TAGS: [&str; 16] = [
    "red",
    "Red",
    "blue",
    "green",
    "Berlin",
    "berlin",
    "Zurich",
    "amsterdam",
    "New York",
    "ann@example.com",
    "a-b",
    "3.5",
    "42",
    "the",
    "München",
    "ÉTÉ",
];

impl Language {
    pub(super) fn word(&self, random: &mut Random) -> &'static str {
        if random.chance(3) { random.word(FOREIGN) } else { random.word(self.words) }
    }

    /// A few words, mostly with spaces between them.
    pub(super) fn text(&self, random: &mut Random) -> String {
        let words_max = if random.chance(10) { 40 } else { 7 };
        let mut text = self.word(random).to_owned();
        for _ in 0..random.between(0, words_max) {
            let odd = [", ", ". ", "-", "! ", "  ", "\t", "'", "/", " (", ": ", "\\-"];
            text += match random.between(0, 599) {
                0 => random.phrase(&["\n", "\u{a0}", "’"]),
                1..=90 => random.phrase(&odd),
                _ => " ",
            };
            text += self.word(random);
        }
        text
    }
}

pub(super) fn tag(random: &mut Random) -> &'static str {
    random.phrase(&TAGS)
}

/// A number that is valid in JSON too. Small integers repeat, so that ranges meet their bounds.
pub(super) fn number(random: &mut Random) -> String {
    if random.chance(75) {
        return random.between(0, 9).to_string();
    }
    random.word("-1 -7 0.5 2.25 -3.5 0.1 100 1e3 1700000000 86399 1234567.125").to_owned()
}
