package web

import (
	"encoding/json"
	"net/http"
)

// A Problem is the status code and JSON body of an HTTP error response.
type Problem struct {
	Status    int    `json:"-"`
	Code      string `json:"error"`
	Message   string `json:"message"`
	Outcome   string `json:"outcome"`
	Retryable bool   `json:"retryable"`
	// Failed lists the parts of a batch that failed.
	Failed any `json:"failed,omitempty"`
}

// NewProblem returns a Problem for a request that had no effect and should not be retried.
func NewProblem(status int, code, message string) *Problem {
	return &Problem{Status: status, Code: code, Message: message, Outcome: "not applied"}
}

// MethodNotAllowed sets the Allow header on w and returns a Problem with status 405.
func MethodNotAllowed(w http.ResponseWriter, allowed string) *Problem {
	w.Header().Set("Allow", allowed)
	return NewProblem(http.StatusMethodNotAllowed, "method_not_allowed", "this path accepts "+allowed)
}

func (p *Problem) Error() string { return p.Message }

// Send writes p as the HTTP response.
func (p *Problem) Send(w http.ResponseWriter) {
	SetContentType(w, JSON)
	w.Header().Set("Outcome", p.Outcome)
	if p.Retryable {
		w.Header().Set("Retry-After", "1")
	}
	if p.Status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="kvstore"`)
	}
	w.WriteHeader(p.Status)
	// Ignore the error, which means that the client has disconnected.
	_ = json.NewEncoder(w).Encode(p)
}

// JSON is the media type of JSON responses.
const JSON = "application/json"

// SetContentType sets the response's Content-Type. It also disables content sniffing and makes caches revalidate the
// response.
func SetContentType(w http.ResponseWriter, mediaType string) {
	h := w.Header()
	// The three headers share one allocation.
	v := []string{mediaType, "nosniff", "no-cache"}
	h["Content-Type"] = v[0:1:1]
	h["X-Content-Type-Options"] = v[1:2:2]
	h["Cache-Control"] = v[2:]
}
