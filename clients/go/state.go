package dwcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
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
	StalenessSeconds *float64        `json:"staleness_s"`             // nil if unknown
	Version          int64           `json:"-"`                       // as in dwcp.merged; only from WatchFrom
	Position         Position        `json:"-"`                       // where WatchFrom continues after it
	ETag             string          `json:"etag,omitempty"`          // for [Unchanged]; only from Get
	TTLSeconds       float64         `json:"ttl_s,omitempty"`         // its lifetime, if any; not from watches
	ExpiresMs        int64           `json:"expires_at_ms,omitempty"` // Unix time; only from Get
	Absence          Absence         `json:"absence,omitempty"`       // why a watch saw it go
	ContentETag      string          `json:"content_etag,omitempty"`  // for [SameContent]; only with a lifetime
}

// Absence says why an entity has no document.
type Absence string

// The reasons for an absence.
const (
	AbsenceDeleted   Absence = "deleted"
	AbsenceExpired   Absence = "expired"   // and every region was heard past its deadline
	AbsenceUnheard   Absence = "unheard"   // a silent region may have renewed it; the outcome follows
	AbsenceUnmatched Absence = "unmatched" // it exists outside the watch's filter
)

// AbsenceOf tells why [Client.Get] has found no entity. It is empty for an unknown entity, and for
// any other error.
func AbsenceOf(err error) Absence {
	var refusal *Error
	var answer struct{ Absence Absence }
	if !errors.As(err, &refusal) || json.Unmarshal(refusal.body, &answer) != nil {
		return ""
	}
	return answer.Absence
}

// Deleted reports whether a watch saw the entity go, for any [Absence].
func (e Entity) Deleted() bool { return string(e.Document) == "null" }

// ReadOptions say how fresh a read must be. The zero value takes what the region has.
type ReadOptions struct {
	Token        Token
	MaxStaleness time.Duration
	OnStale      string // wait (the default), serve, forward or fail
}

func (o ReadOptions) values() url.Values {
	query := url.Values{}
	if o.Token != "" {
		query.Set("token", string(o.Token))
	}
	if o.MaxStaleness > 0 {
		query.Set("max_staleness_s", fmt.Sprint(o.MaxStaleness.Seconds()))
	}
	if o.OnStale != "" {
		query.Set("on_stale", o.OnStale)
	}
	return query
}

// Get reads an entity. If there is none, the error's [Reason] is NotFound.
func (c *Client) Get(ctx context.Context, id string, options ReadOptions) (Entity, error) {
	if err := checkID(id); err != nil {
		return Entity{}, err
	}
	return call[Entity](ctx, c, "/state/"+url.PathEscape(id)+"?"+options.values().Encode(), nil)
}

// Stream is a sequence of entities. Close it when done.
type Stream struct {
	// OnProgress is called by Next of a [Client.WatchFrom], at once and about every 15 s. Keep its
	// position too: that of the last entity expires if no other follows for long. caughtUp says
	// that Next has returned all that the region had published a moment ago.
	OnProgress func(position Position, caughtUp bool)

	body     io.Closer
	decoder  *json.Decoder
	currency *currency
	hasEnded bool // its end marker has come
}

// Entities lists the entities whose ids begin with prefix.
func (c *Client) Entities(ctx context.Context, prefix string) (*Stream, error) {
	return c.stream(ctx, "/state", url.Values{"prefix": {prefix}}, request{})
}

// Watch follows the entities that change after it returns. After an error from Next, changes may
// have been missed: watch again, then read [Client.Entities].
func (c *Client) Watch(ctx context.Context, prefix string) (*Stream, error) {
	return c.stream(ctx, "/watch", url.Values{"prefix": {prefix}}, request{})
}

// WatchFrom follows entities with their versions. After an error, call it again with the same
// prefix and the last position, at any node of the region. If the [Reason] is PositionExpired,
// discard what you hold and watch FromStart.
func (c *Client) WatchFrom(ctx context.Context, prefix string, from Position) (*Stream, error) {
	return c.stream(ctx, "/watch", url.Values{"prefix": {prefix}, "from": {string(from)}}, request{})
}

func (c *Client) stream(ctx context.Context, path string, query url.Values, r request) (*Stream, error) {
	r.path = path + "?" + query.Encode()
	response, err := c.do(ctx, r)
	if err != nil {
		return nil, err
	}
	return newStream(response), nil
}

func newStream(response *http.Response) *Stream {
	return &Stream{body: response.Body, decoder: json.NewDecoder(response.Body), currency: &currency{}}
}

// Next waits for the next entity. It returns io.EOF at the end of a list, and an error that
// matches io.ErrUnexpectedEOF if the answer was cut off.
func (s *Stream) Next() (Entity, error) {
	for {
		var line struct {
			Entity
			Version  int64
			Position Position
			CaughtUp *bool `json:"caught_up"`
			Error    *Error
			End      bool

			Elapsed    float64  `json:"elapsed_s"`
			CurrentFor *float64 `json:"current_for_s"`
		}
		switch err := s.decoder.Decode(&line); {
		case err == io.EOF && !s.hasEnded:
			return Entity{}, errCutOff
		case err != nil:
			return Entity{}, err
		case line.Error != nil:
			if body, ok := s.body.(streamBody); ok {
				body.node.leave(false)
			}
			return Entity{}, line.Error
		case line.CurrentFor != nil:
			s.currency.confirm(fromSeconds(line.Elapsed), fromSeconds(*line.CurrentFor))
		case line.End:
			s.hasEnded = true
		case line.ID == "" && line.CaughtUp == nil:
			return Entity{}, &Error{Reason: "BadAnswer", Message: "a line of the answer is not a node's"}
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
