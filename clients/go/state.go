package dwcp

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"time"
)

// Token names writes. A read that passes it shows at least those, in any region.
type Token string

// Position says where a watch begins: FromStart, FromNow, or where an earlier one had got to.
type Position string

// The beginnings of a watch that has no earlier position.
const (
	FromStart Position = "start" // all entities, then their changes
	FromNow   Position = "now"
)

// Entity is an entity as one region holds it.
type Entity struct {
	ID               string          `json:"entity"`
	Type             string          `json:"type"`
	Document         json.RawMessage `json:"document"`
	Token            Token           `json:"token"`
	StalenessSeconds *float64        `json:"staleness_s"` // nil if unknown
	Version          int64           `json:"-"`           // as in dwcp.merged; only from WatchFrom
	Position         Position        `json:"-"`           // where WatchFrom continues after it
}

// Deleted reports whether a watch saw the entity's deletion.
func (e Entity) Deleted() bool { return string(e.Document) == "null" }

// ReadOptions say how fresh a read must be. The zero value takes what the region has.
type ReadOptions struct {
	Token        Token
	MaxStaleness time.Duration
	OnStale      string // wait (the default), serve, forward or fail
}

// Get reads an entity. If there is none, the error's [Reason] is NotFound.
func (c *Client) Get(ctx context.Context, id string, options ReadOptions) (Entity, error) {
	if err := checkID(id); err != nil {
		return Entity{}, err
	}
	query := url.Values{}
	if options.Token != "" {
		query.Set("token", string(options.Token))
	}
	if options.MaxStaleness > 0 {
		query.Set("max_staleness_s", fmt.Sprint(options.MaxStaleness.Seconds()))
	}
	if options.OnStale != "" {
		query.Set("on_stale", options.OnStale)
	}
	return call[Entity](ctx, c, "/state/"+url.PathEscape(id)+"?"+query.Encode(), nil)
}

// Write stores a change through the node, which encrypts it if its key-space is encrypted.
// The change wins over all that after covers; after may be empty.
func (c *Client) Write(ctx context.Context, change Change, after Token) (Token, error) {
	if err := change.check(); err != nil {
		return "", err
	}
	var body any = struct {
		Change
		Token Token `json:"token,omitempty"`
	}{change, after}
	if change.Delete {
		body = object{"entity": change.Entity, "document": nil, "token": after}
	}
	answer, err := call[struct{ Token Token }](ctx, c, "/state", body)
	return answer.Token, err
}

// Stream is a sequence of entities. Close it when done.
type Stream struct {
	// OnProgress is called by Next of a [Client.WatchFrom], at once and about every 15 s. Keep its
	// position too: that of the last entity expires if no other follows for long. caughtUp says
	// that Next has returned all that the region had published a moment ago.
	OnProgress func(position Position, caughtUp bool)

	body      io.Closer
	decoder   *json.Decoder
	resumable bool
}

// Entities lists the entities whose ids begin with prefix.
func (c *Client) Entities(ctx context.Context, prefix string) (*Stream, error) {
	return c.stream(ctx, "/state", url.Values{"prefix": {prefix}})
}

// Watch follows the entities that change after it returns. After an error from Next, changes may
// have been missed: watch again, then read [Client.Entities].
func (c *Client) Watch(ctx context.Context, prefix string) (*Stream, error) {
	return c.stream(ctx, "/watch", url.Values{"prefix": {prefix}})
}

// WatchFrom follows entities with their versions. After an error, call it again with the same
// prefix and the last position, at any node of the region. If the [Reason] is PositionExpired,
// discard what you hold and watch FromStart.
func (c *Client) WatchFrom(ctx context.Context, prefix string, from Position) (*Stream, error) {
	return c.stream(ctx, "/watch", url.Values{"prefix": {prefix}, "from": {string(from)}})
}

func (c *Client) stream(ctx context.Context, path string, query url.Values) (*Stream, error) {
	body, err := c.open(ctx, path+"?"+query.Encode(), nil)
	if err != nil {
		return nil, err
	}
	return &Stream{body: body, decoder: json.NewDecoder(body), resumable: query.Has("from")}, nil
}

// Next waits for the next entity. It returns io.EOF at the end of a list.
func (s *Stream) Next() (Entity, error) {
	for {
		var line struct {
			Entity
			Version  int64
			Position Position
			CaughtUp *bool `json:"caught_up"`
			Error    *Error
		}
		switch err := s.decoder.Decode(&line); {
		case err != nil:
			return Entity{}, err
		case line.Error != nil:
			return Entity{}, line.Error
		case s.resumable && line.Position == "":
			return Entity{}, &Error{Reason: "ModuleOff", Message: "this node cannot resume a watch: upgrade it"}
		case line.CaughtUp == nil:
			line.Entity.Version, line.Entity.Position = line.Version, line.Position
			return line.Entity, nil
		case s.OnProgress != nil:
			s.OnProgress(line.Position, *line.CaughtUp)
		}
	}
}

// Close releases the connection.
func (s *Stream) Close() error { return s.body.Close() }
