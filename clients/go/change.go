package dwcp

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

const (
	maxEntityBytes = 1024
	maxDepth       = 100
	maxAmount      = 1 << 53
	maxTTL         = 10 * 365 * 24 * time.Hour
	ttlPath        = "ttl_s" // of the delta that carries a lifetime; a field's path begins with a slash
)

// Forever, as a [Change]'s TTL, removes an entity's lifetime.
const Forever time.Duration = math.MaxInt64

// Change is one change of one entity: a Document, a Delete, or any of the field operations.
// Fields are named by JSON Pointers such as /status/phase; values are marshalled as JSON.
type Change struct {
	Entity   string `json:"entity"`
	Type     string `json:"type,omitempty"`
	Document any    `json:"document,omitempty"`
	Delete   bool   `json:"-"`

	Patch  map[string]any     `json:"patch,omitempty"`  // the last writer wins
	Add    map[string]float64 `json:"add,omitempty"`    // to counters
	Insert map[string][]any   `json:"insert,omitempty"` // into sets
	Remove []string           `json:"remove,omitempty"`

	// These depend on what was read, so only [Client.Write] takes them.
	Discard    map[string][]any `json:"discard,omitempty"`
	Concurrent map[string]any   `json:"concurrent,omitempty"`

	// TTL gives the entity a lifetime, which every later write renews; 0 leaves it as it is.
	// A change may consist of a TTL alone.
	TTL time.Duration `json:"-"`
}

// ttlJSON is nil if the change leaves the lifetime as it is.
func (c Change) ttlJSON() json.RawMessage {
	switch c.TTL {
	case 0:
		return nil
	case Forever:
		return json.RawMessage("null")
	}
	return strconv.AppendFloat(nil, c.TTL.Seconds(), 'f', -1, 64)
}

// checkID refuses what a URL would turn into the id of another entity.
func checkID(id string) error {
	if !utf8.ValidString(id) {
		return fmt.Errorf("dwcp: id = %.200q: give UTF-8", id)
	}
	return nil
}

func (c Change) check() error {
	if c.Entity == "" || len(c.Entity) > maxEntityBytes || !utf8.ValidString(c.Entity) {
		return fmt.Errorf("dwcp: Entity = %.200q: give 1 to %d bytes of UTF-8", c.Entity, maxEntityBytes)
	}
	if !utf8.ValidString(c.Type) {
		return fmt.Errorf("dwcp: Type = %.200q: give UTF-8", c.Type)
	}
	if c.TTL < 0 || c.TTL > maxTTL && c.TTL != Forever || c.TTL != 0 && c.Delete {
		return fmt.Errorf("dwcp: %s: TTL = %v: give up to ten years or Forever, and none with Delete", c.Entity, c.TTL)
	}
	hasFields := len(c.Patch)+len(c.Add)+len(c.Insert)+len(c.Remove)+len(c.Discard)+len(c.Concurrent) > 0
	isWhole := c.Document != nil || c.Delete
	isEmpty := !hasFields && !isWhole && c.TTL == 0
	if isEmpty || hasFields && isWhole || c.Document != nil && c.Delete {
		return fmt.Errorf("dwcp: %s: set one of Document, Delete, or field operations", c.Entity)
	}
	if c.Document != nil { // a nil map or pointer is null, which a node would take for a deletion
		if text, err := marshal(c.Document); err != nil || text[0] != '{' {
			return errors.Join(fmt.Errorf("dwcp: %s: Document must be a JSON object", c.Entity), err)
		}
	}
	return nil
}

// event converts a change, and refuses what nodes would put into the dead letters.
func (c Change) event() (e event, err error) {
	if err := c.check(); err != nil {
		return e, err
	}
	e = event{entity: c.Entity, entityType: c.Type}
	switch {
	case c.Delete:
		e.operation = opDelete
	case c.Document != nil:
		e.operation = opPut
		e.document, err = marshal(c.Document)
	default:
		e.operation = opPatch
		e.deltas, err = c.deltas()
	}
	if err != nil {
		return e, fmt.Errorf("dwcp: %s: %w", c.Entity, err)
	}
	if c.TTL != 0 {
		e.deltas = append(e.deltas, delta{ttlPath, fieldSet, c.ttlJSON()})
	}
	return e, nil
}

func (c Change) deltas() (deltas []delta, err error) {
	if len(c.Discard)+len(c.Concurrent) > 0 {
		return nil, errors.New("use Client.Write for Discard and Concurrent")
	}
	add := func(path string, operation int64, value any) {
		text, problem := marshal(value)
		if !strings.HasPrefix(path, "/") || strings.Count(path, "/") > maxDepth || !utf8.ValidString(path) {
			problem = errors.New("give a JSON Pointer such as /status/phase")
		}
		if problem != nil {
			err = fmt.Errorf("field %.200q: %w", path, problem)
		}
		deltas = append(deltas, delta{path, operation, text})
	}
	for _, path := range slices.Sorted(maps.Keys(c.Patch)) {
		add(path, fieldSet, c.Patch[path])
	}
	for _, path := range slices.Sorted(maps.Keys(c.Add)) {
		if math.Abs(c.Add[path]) > maxAmount {
			return nil, fmt.Errorf("field %q: add a number between -2^53 and 2^53", path)
		}
		add(path, fieldAdd, c.Add[path])
	}
	for _, path := range slices.Sorted(maps.Keys(c.Insert)) {
		for _, member := range c.Insert[path] {
			add(path, fieldInsert, member)
		}
	}
	for _, path := range c.Remove {
		add(path, fieldRemove, nil)
	}
	if len(deltas) == 0 && c.TTL == 0 {
		return nil, errors.New("give at least one member to insert")
	}
	return deltas, err
}

// marshal writes compact JSON without Go's escapes for HTML, as the Python producer does.
func marshal(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, err
	}
	text := bytes.TrimSpace(buffer.Bytes())
	if !utf8.Valid(text) || depth(text) > maxDepth {
		return nil, fmt.Errorf("give UTF-8, nested at most %d levels deep", maxDepth)
	}
	return text, nil
}

func depth(text []byte) (deepest int) {
	level, inString := 0, false
	for i := 0; i < len(text); i++ {
		switch char := text[i]; {
		case char == '\\':
			i++
		case char == '"':
			inString = !inString
		case !inString && (char == '{' || char == '['):
			level++
			deepest = max(deepest, level)
		case !inString && (char == '}' || char == ']'):
			level--
		}
	}
	return deepest
}
