package owner

import "sync"

// keepMessageBytes is the most memory of a message that is used again. It holds a usual page.
const keepMessageBytes = 2 * PageBytes

// A message is the memory in which a long reply is put together. The transport copies what it sends.
type message struct{ bytes []byte }

var messages = sync.Pool{New: func() any { return new(message) }}

// newMessage gives an empty message. free should follow.
func newMessage() *message { return messages.Get().(*message) }

func (m *message) free() {
	if cap(m.bytes) <= keepMessageBytes {
		m.bytes = m.bytes[:0]
		messages.Put(m)
	}
}
