package archive

import (
	"bytes"
	"fmt"

	"golang.org/x/text/encoding/unicode"
)

// adviceForUTF16Key returns advice if the object with this preamble was sealed with one of the keys as Windows saves
// it, and "" otherwise. An operator who has kept only the key's text can then recreate the file.
func (keys Keys) adviceForUTF16Key(preamble []byte) string {
	endings := []struct{ text, name string }{{"\r\n", "CRLF"}, {"\n", "LF"}, {"", "no line ending"}}
	encoder := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder()
	for _, k := range keys {
		for _, ending := range endings {
			// The encoder cannot fail, because it replaces invalid UTF-8.
			file, _ := encoder.Bytes([]byte(string(k.secret) + ending.text))
			saved, err := NewKeys([][]byte{file})
			if err == nil && bytes.Equal(saved[0].appendPreamble(nil), preamble) {
				return fmt.Sprintf("was sealed with another key, which is this key's text in UTF-16; "+
					"give the original file, or save the text as UTF-16LE with a byte order mark and %s at its end", ending.name)
			}
		}
	}
	return ""
}
