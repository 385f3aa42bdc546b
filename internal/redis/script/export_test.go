package script

// WithoutDigest returns a Script as [New] does where SHA-1 may not be computed.
func WithoutDigest(text string) *Script { return &Script{text: text, textArg: text} }
