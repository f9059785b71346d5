package web

import (
	"encoding/json"
	"net/http"
)

// A Problem is an error as callers see it.
type Problem struct {
	Status    int    `json:"-"`
	Code      string `json:"error"`
	Message   string `json:"message"`
	Outcome   string `json:"outcome"`
	Retryable bool   `json:"retryable"`
	// Failed lists the parts of a batch that failed.
	Failed any `json:"failed,omitempty"`
}

// Refusal is the problem of a request that did nothing, and would fail again.
func Refusal(status int, code, message string) *Problem {
	return &Problem{Status: status, Code: code, Message: message, Outcome: "not applied"}
}

// WrongMethod is the problem of a method that is not among the allowed ones, which it tells w.
func WrongMethod(w http.ResponseWriter, allowed string) *Problem {
	w.Header().Set("Allow", allowed)
	return Refusal(http.StatusMethodNotAllowed, "method_not_allowed", "this path takes "+allowed)
}

func (p *Problem) Error() string { return p.Message }

// Send answers with the problem.
func (p *Problem) Send(w http.ResponseWriter) {
	SetType(w, JSON)
	w.Header().Set("Outcome", p.Outcome)
	if p.Retryable {
		w.Header().Set("Retry-After", "1")
	}
	if p.Status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="kvstore"`)
	}
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // it fails if the caller is gone
}

// JSON is the media type.
const JSON = "application/json"

// SetType names the type of an answer. Browsers may not guess another one, and caches must ask
// before they use it again.
func SetType(w http.ResponseWriter, mediaType string) {
	h := w.Header()
	v := []string{mediaType, "nosniff", "no-cache"} // one allocation
	h["Content-Type"], h["X-Content-Type-Options"], h["Cache-Control"] = v[0:1:1], v[1:2:2], v[2:]
}
