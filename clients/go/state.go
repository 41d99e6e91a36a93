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

// Entity is an entity as one region holds it.
type Entity struct {
	ID               string          `json:"entity"`
	Type             string          `json:"type"`
	Document         json.RawMessage `json:"document"`
	Token            Token           `json:"token"`
	StalenessSeconds *float64        `json:"staleness_s"` // nil if unknown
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
	body    io.Closer
	decoder *json.Decoder
}

// Entities lists the entities whose ids begin with prefix.
func (c *Client) Entities(ctx context.Context, prefix string) (*Stream, error) {
	return c.stream(ctx, "/state", prefix)
}

// Watch follows the entities that change after it returns. After an error from Next, changes may
// have been missed: watch again, then read [Client.Entities].
func (c *Client) Watch(ctx context.Context, prefix string) (*Stream, error) {
	return c.stream(ctx, "/watch", prefix)
}

func (c *Client) stream(ctx context.Context, path, prefix string) (*Stream, error) {
	body, err := c.open(ctx, path+"?prefix="+url.QueryEscape(prefix), nil)
	if err != nil {
		return nil, err
	}
	return &Stream{body, json.NewDecoder(body)}, nil
}

// Next waits for the next entity. It returns io.EOF at the end of a list.
func (s *Stream) Next() (Entity, error) {
	var line struct {
		Entity
		Error *Error
	}
	if err := s.decoder.Decode(&line); err != nil {
		return Entity{}, err
	}
	if line.Error != nil {
		return Entity{}, line.Error
	}
	return line.Entity, nil
}

// Close releases the connection.
func (s *Stream) Close() error { return s.body.Close() }
