package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strconv"
	"strings"

	"github.com/minio/minio-go/v7"
)

// A proxy may answer in place of S3, for example with a maintenance page and status 200, and minio-go takes most such
// answers for success. No header identifies S3 at every provider. An answer that a web server could have sent too is
// therefore confirmed with a second request, whose answer depends on the contents of the bucket.

var errNotFromS3 = errors.New("the response does not come from S3; check the endpoint, and any proxy in front of it")

// An answer holds the parts of an HTTP response that minio-go does not return. It stays empty if the caller supplied
// the client through New.
type answer struct {
	status int
	// usesKMS is set if the response has no body and reports an encryption under which the ETag is not an MD5 checksum.
	usesKMS bool
}

type answerKey struct{}

// recordAnswer returns a context whose last response an answerRecorder stores in the returned answer.
func recordAnswer(ctx context.Context) (context.Context, *answer) {
	a := new(answer)
	return context.WithValue(ctx, answerKey{}, a), a
}

// An answerRecorder is a transport that fills in the answers of recordAnswer.
type answerRecorder struct{ http.RoundTripper }

func (t answerRecorder) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.RoundTripper.RoundTrip(request)
	if a, ok := request.Context().Value(answerKey{}).(*answer); ok && err == nil {
		a.status = response.StatusCode
		a.usesKMS = response.ContentLength == 0 && strings.HasPrefix(response.Header.Get("X-Amz-Server-Side-Encryption"), "aws:kms")
	}
	return response, err
}

// confirmUpload checks that an object has the size and the last bytes of data.
func (b *Bucket) confirmUpload(ctx context.Context, name string, data []byte) error {
	const tailBytes = 64
	offset := max(len(data)-tailBytes, 0)
	tail, err := b.get(ctx, name, int64(offset), tailBytes+1)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && !bytes.Equal(tail, data[offset:])) {
		return fmt.Errorf("%s was not stored, so %w", name, errNotFromS3)
	}
	return err
}

// confirmDeletion checks that S3 reports an object as missing.
func (b *Bucket) confirmDeletion(ctx context.Context, name string) error {
	_, err := b.get(ctx, name, 0, 1)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err == nil:
		return fmt.Errorf("%s was not deleted, so %w", name, errNotFromS3)
	}
	return err
}

// confirmDownload checks that a successful response to a request for a range holds a part of the object.
func (b *Bucket) confirmDownload(ctx context.Context, name string, info minio.ObjectInfo, contentRange string) error {
	switch {
	case strings.Contains(strings.ToLower(info.ContentType), "html"):
		return errNotFromS3
	case contentRange != "" && strings.Contains(info.ContentType, "octet-stream"):
		// Put stores objects with this type.
		return nil
	}
	size := info.Size
	if _, total, ok := strings.Cut(contentRange, "/"); ok {
		// A size that cannot be parsed counts as 0, and so fails the comparison.
		size, _ = strconv.ParseInt(total, 10, 64)
	}
	listed, err := b.listedSize(ctx, name)
	// A listing that omits the size gives 0.
	if err == nil && listed != 0 && listed != size {
		return errNotFromS3
	}
	return err
}

// confirmEndOfObject checks a response which says that an object has no bytes at the offset.
func (b *Bucket) confirmEndOfObject(ctx context.Context, name string, offset int64, refusal error) error {
	if minio.ToErrorResponse(refusal).Code == minio.InvalidRange {
		return nil
	}
	size, err := b.listedSize(ctx, name)
	if err == nil && size > offset {
		return errNotFromS3
	}
	return err
}

// listedSize returns the size of an object that an earlier response has reported to exist.
func (b *Bucket) listedSize(ctx context.Context, name string) (int64, error) {
	list, err := b.listPage(ctx, b.prefix+name, "", "")
	if err != nil {
		return 0, err
	}
	for _, object := range list.Contents {
		if object.Key == b.prefix+name {
			return object.Size, nil
		}
	}
	return 0, errNotFromS3
}

// isNoSuchKey reports whether err is S3's response for a missing object.
func isNoSuchKey(err error) bool {
	return minio.ToErrorResponse(err).Code == minio.NoSuchKey && !isNonS3NotFound(err)
}

// isNonS3NotFound reports whether err is a 404 without an S3 error body, as a proxy may send when its backend is
// down. minio-go wrongly reports such a response as a missing object or bucket.
func isNonS3NotFound(err error) bool {
	refusal := minio.ToErrorResponse(err)
	return refusal.StatusCode == http.StatusNotFound && refusal.XMLName.Local == ""
}
