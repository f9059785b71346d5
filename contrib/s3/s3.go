// Package s3 keeps a kvstore archive in Amazon S3, or in a server that speaks its protocol.
//
//	bucket, err := s3.Open("s3://backups/shop?region=eu-west-1")
//	options.Archive = &kvstore.Archive{Bucket: bucket, Keys: keys}
//
// The bucket must exist. Nodes need the rights to put, get, list and delete, and readers those to get and list.
package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"example.com/kvstore"
)

// maxNamesPerPage is the most that S3 lists in one answer.
const maxNamesPerPage = 1000

// A Bucket is the objects under one prefix of an S3 bucket.
type Bucket struct {
	client       *minio.Client
	name, prefix string
	creds        *credentials.Credentials // nil with a client of the caller's
	// settingsProblem says why Open has ignored some AWS settings, or is empty.
	settingsProblem string
}

var _ kvstore.Bucket = (*Bucket)(nil)

// New is Open for a client of your own, such as one with other credentials. The prefix is a directory, so "shop"
// does not include "shop2".
func New(client *minio.Client, bucket, prefix string) *Bucket {
	prefix = strings.Trim(prefix, "/")
	if prefix != "" {
		prefix += "/"
	}
	return &Bucket{client: client, name: bucket, prefix: prefix}
}

// Put sends one request, with the one checksum that all providers take and locked buckets require.
func (b *Bucket) Put(ctx context.Context, name string, data []byte) error {
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true})
	return b.handleError(err)
}

// Get reads a range. An answer that breaks off is an error, and so is not taken for an object that is cut short.
func (b *Bucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	var options minio.GetObjectOptions
	if err := options.SetRange(offset, offset+int64(length)-1); err != nil {
		return nil, err
	}
	body, _, header, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, options)
	switch {
	case isNoSuchKey(err):
		return nil, b.handleError(fmt.Errorf("%s: %w", name, fs.ErrNotExist))
	case minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return nil, nil
	case err != nil:
		return nil, b.handleError(err)
	}
	defer body.Close()
	data := bytes.NewBuffer(make([]byte, 0, length+bytes.MinRead))
	if _, err := data.ReadFrom(io.LimitReader(body, int64(length))); err != nil {
		return nil, b.handleError(err)
	}
	if offset > 0 && data.Len() > 0 && header.Get("Content-Range") == "" {
		return nil, b.handleError(fmt.Errorf("the server ignores the range of a request for %s", name))
	}
	return data.Bytes(), nil
}

// List gives up to a thousand names.
func (b *Bucket) List(ctx context.Context, after string) (names []string, err error) {
	options := minio.ListObjectsOptions{Prefix: b.prefix, Recursive: true, MaxKeys: maxNamesPerPage}
	if after != "" {
		options.StartAfter = b.prefix + after
	}
	for object := range b.client.ListObjectsIter(ctx, b.name, options) {
		if object.Err != nil {
			return nil, b.handleError(object.Err)
		}
		if name := strings.TrimPrefix(object.Key, b.prefix); name > after { // a console makes an object for the folder itself
			names = append(names, name)
		}
		if len(names) == maxNamesPerPage {
			break
		}
	}
	if names == nil && after == "" && ctx.Err() == nil {
		return nil, b.confirmEmpty()
	}
	return names, ctx.Err() // the client ends a cancelled listing without an error
}

// confirmEmpty wants a list that names the bucket. The client takes any page of XML or HTML for an empty list, and
// only this call, which has no context, shows the difference.
func (b *Bucket) confirmEmpty() error {
	list, err := minio.Core{Client: b.client}.ListObjectsV2(b.name, b.prefix, "", "", "", 1)
	if err == nil && list.Name == "" {
		err = errors.New("the answer is no list of this bucket; check the endpoint")
	}
	return b.handleError(err)
}

// Delete removes an object.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	err := b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{})
	if isNoSuchKey(err) {
		return nil
	}
	return b.handleError(err)
}

// isNoSuchKey reports whether the server has said that there is no such object.
func isNoSuchKey(err error) bool {
	return minio.ToErrorResponse(err).Code == minio.NoSuchKey && !isNonS3NotFound(err)
}

// isNonS3NotFound reports whether a 404 has come without the XML of S3, as from a proxy whose server is away. The client
// makes up a code for it, which says that the object or the bucket does not exist.
func isNonS3NotFound(err error) bool {
	refusal := minio.ToErrorResponse(err)
	return refusal.StatusCode == http.StatusNotFound && refusal.XMLName.Local == ""
}

// handleError names the bucket in the error of a request. If that says that the credentials have expired, it also has the next
// request renew them, since this machine's clock may be behind.
func (b *Bucket) handleError(err error) error {
	if err == nil {
		return nil
	}
	if b.creds != nil && minio.ToErrorResponse(err).Code == "ExpiredToken" {
		b.creds.Expire()
	}
	if isNonS3NotFound(err) {
		err = errors.New("the answer is a 404 that does not come from S3; check the endpoint, and any proxy in front of it")
	}
	if b.settingsProblem != "" {
		err = fmt.Errorf("%w (some AWS settings are ignored: %s)", err, b.settingsProblem)
	}
	return fmt.Errorf("s3://%s/%s at %s: %w", b.name, b.prefix, b.client.EndpointURL().Host, err)
}
