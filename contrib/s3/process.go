package s3

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
)

// A credentialProcess runs the credential_process of a profile. It replaces the provider of the AWS SDK,
// which needs a shell. Its errors quote neither the command nor its output, since both may contain secrets.
type credentialProcess struct{ command string }

// replaceSDKProvider returns p if source is the AWS SDK's credential_process provider. It returns any other source
// unchanged.
func (p *credentialProcess) replaceSDKProvider(source aws.CredentialsProvider) aws.CredentialsProvider {
	if aws.IsCredentialsProvider(source, (*processcreds.Provider)(nil)) {
		return p
	}
	return source
}

// credentialProcessCommand returns the credential_process at the end of a chain of source profiles.
func credentialProcessCommand(profile config.SharedConfig) string {
	for profile.Source != nil {
		profile = *profile.Source
	}
	return profile.CredentialProcess
}

func (p *credentialProcess) Retrieve(ctx context.Context) (aws.Credentials, error) {
	output, err := p.run(ctx)
	if err != nil {
		return aws.Credentials{}, fmt.Errorf("the profile's credential_process failed: %w", withoutProgramName(err))
	}
	var printed processcreds.CredentialProcessResponse
	err = json.Unmarshal(output, &printed)
	if err != nil || printed.AccessKeyID == "" || printed.SecretAccessKey == "" {
		return aws.Credentials{}, errors.New("the profile's credential_process did not print credentials; run it by hand to see why")
	}
	return aws.Credentials{
		AccessKeyID:     printed.AccessKeyID,
		SecretAccessKey: printed.SecretAccessKey,
		SessionToken:    printed.SessionToken,
		CanExpire:       printed.Expiration != nil,
		Expires:         aws.ToTime(printed.Expiration),
	}, nil
}

// run returns the output of the command. It uses the shell if there is one.
func (p *credentialProcess) run(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, processcreds.DefaultTimeout)
	defer cancel()
	cmd, err := processcreds.DefaultNewCommandBuilder{Args: []string{p.command}}.NewCommand(ctx)
	if err != nil {
		return nil, err
	}
	if cmd.Err != nil { // The shell was not found.
		words := splitCommand(p.command)
		if len(words) == 0 {
			return nil, errors.New("the command is empty")
		}
		cmd = exec.CommandContext(ctx, words[0], words[1:]...)
		cmd.Stdin = os.Stdin
		cmd.Stderr = os.Stderr
	}
	// Limit the wait for stdout to close. A child of the program could otherwise keep it open and block all later
	// renewals.
	cmd.WaitDelay = 5 * time.Second
	output, err := cmd.Output()
	if errors.Is(err, exec.ErrWaitDelay) {
		return output, nil
	}
	return output, err
}

// withoutProgramName removes the command's first word from an exec error, because that word may contain a secret,
// as in "TOKEN=secret program".
func withoutProgramName(err error) error {
	if errors.As(err, new(*exec.Error)) || errors.As(err, new(*fs.PathError)) {
		return errors.Unwrap(err)
	}
	return err
}

// splitCommand splits a command into words. It follows a shell's rules for quotes and backslashes, but
// expands nothing.
func splitCommand(command string) (words []string) {
	var word []byte
	var quote byte // the open quote, or 0
	inWord := false
	for i := 0; i < len(command); i++ {
		c := command[i]
		switch {
		case quote == 0 && (c == ' ' || c == '\t'):
			if inWord {
				words = append(words, string(word))
			}
			word = nil
			inWord = false
			continue
		case quote == 0 && (c == '"' || c == '\''):
			quote = c
		case c == quote:
			quote = 0
		case c == '\\' && i+1 < len(command) && canEscape(command[i+1], quote):
			i++
			word = append(word, command[i])
		default:
			word = append(word, c)
		}
		inWord = true
	}
	if inWord {
		words = append(words, string(word))
	}
	return words
}

// canEscape reports whether a backslash escapes c within the given quote, which is 0 outside of quotes.
func canEscape(c, quote byte) bool {
	if quote == '"' {
		return c == '"' || c == '\\' || c == '$' || c == '`'
	}
	return quote == 0
}
