package dwcp

import (
	"bytes"
	"compress/flate"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
)

const (
	keyBytes      = 32
	maxPlainBytes = 32 << 20
)

var (
	base64URL     = base64.RawURLEncoding
	ciphertext    = regexp.MustCompile(`^"eyJhbGciOiJkaXIi[\w-]+\.\.[\w-]{16}\.[\w-]*\.[\w-]{22}"$`) // as JSON
	errCiphertext = errors.New("dwcp: not a JSON Web Encryption, or a damaged one")
	deflaters     = sync.Pool{New: func() any { // each holds about a megabyte of tables
		writer, _ := flate.NewWriter(nil, flate.DefaultCompression) // fails only for a bad level
		return writer
	}}
)

// key writes and reads compact JSON Web Encryption (RFC 7516): dir, A256GCM, deflated.
type key struct {
	id   string
	aead cipher.AEAD
}

// Nodes recognise ciphertext by its first bytes, so alg must stay first.
type jweHeader struct {
	Algorithm   string `json:"alg"`
	Encryption  string `json:"enc"`
	Compression string `json:"zip"`
	KeyID       string `json:"kid"`
}

// hasClearText reports whether an event carries a readable value. Ids, paths and lifetimes do not count.
func (e *event) hasClearText() bool {
	var members map[string]json.RawMessage
	if e.document != nil && json.Unmarshal(e.document, &members) != nil {
		return true
	}
	for _, value := range members {
		if !ciphertext.Match(value) {
			return true
		}
	}
	return slices.ContainsFunc(e.deltas, func(d delta) bool {
		return d.operation != fieldRemove && d.path != ttlPath && !ciphertext.Match(d.value)
	})
}

func newKey(id string, secret []byte) (key, error) {
	block, err := aes.NewCipher(secret)
	if err != nil || len(secret) != keyBytes {
		return key{}, fmt.Errorf("dwcp: key %q has %d bytes, not %d", id, len(secret), keyBytes)
	}
	aead, err := cipher.NewGCM(block)
	return key{id, aead}, err
}

// readMasterKeys returns at least one key; the first is the one to encrypt with.
func readMasterKeys(path string) ([]key, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("dwcp: MasterKeyFile: %w", err)
	}
	var set struct{ Keys []struct{ Kid, K string } }
	if json.Unmarshal(bytes.TrimPrefix(text, []byte("\uFEFF")), &set) != nil || len(set.Keys) == 0 {
		return nil, fmt.Errorf("dwcp: MasterKeyFile = %q: give what `dwcp keys new` wrote", path)
	}
	keys := make([]key, len(set.Keys))
	for i, entry := range set.Keys {
		secret, err := base64URL.DecodeString(strings.TrimRight(entry.K, "="))
		if err == nil {
			keys[i], err = newKey(entry.Kid, secret)
		}
		if err != nil {
			return nil, fmt.Errorf("dwcp: MasterKeyFile = %q: %w", path, err)
		}
	}
	return keys, nil
}

func (k key) encrypt(data []byte) string {
	var packed bytes.Buffer // writes to it cannot fail
	deflater := deflaters.Get().(*flate.Writer)
	defer deflaters.Put(deflater)
	deflater.Reset(&packed)
	deflater.Write(data)
	deflater.Close()

	encode := base64URL.EncodeToString
	fields, _ := json.Marshal(jweHeader{"dir", "A256GCM", "DEF", k.id})
	header, nonce := encode(fields), randomBytes(k.aead.NonceSize())
	sealed := k.aead.Seal(nil, nonce, packed.Bytes(), []byte(header))
	return strings.Join([]string{header, "", encode(nonce), encode(sealed[:packed.Len()]), encode(sealed[packed.Len():])}, ".")
}

// decrypt opens text with the key that find returns for the id in its header.
func decrypt(text string, find func(id string) (key, error)) ([]byte, error) {
	var parts [5][]byte
	encoded := strings.Split(text, ".")
	if len(encoded) != len(parts) {
		return nil, errCiphertext
	}
	for i := range parts {
		var err error
		if parts[i], err = base64URL.DecodeString(encoded[i]); err != nil {
			return nil, errCiphertext
		}
	}
	var header jweHeader
	if json.Unmarshal(parts[0], &header) != nil {
		return nil, errCiphertext
	}
	k, err := find(header.KeyID)
	if err != nil {
		return nil, err
	}
	if len(parts[2]) != k.aead.NonceSize() {
		return nil, errCiphertext
	}
	data, err := k.aead.Open(nil, parts[2], append(parts[3], parts[4]...), []byte(encoded[0]))
	if err != nil {
		return nil, errCiphertext
	}
	if header.Compression == "" {
		return data, nil
	}
	data, err = io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(data)), maxPlainBytes+1))
	if err != nil || len(data) > maxPlainBytes {
		return nil, errCiphertext
	}
	return data, nil
}

func randomBytes(count int) []byte {
	data := make([]byte, count)
	rand.Read(data) // never fails
	return data
}
